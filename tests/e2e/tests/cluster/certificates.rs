//! Certificate renewal and root rotation while services run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::demo::{MANAGERS, WORKERS};
use harness::{Lab, Node, number_from_env, short_or_long, wait_ok};

const NODES: usize = MANAGERS + WORKERS;
const MANAGER_PORT: u16 = 2377;
/// The number of nodes that stay on during the root rotations: all except the last worker.
const ONLINE_NODES: usize = NODES - 1;
/// Index of that last worker.
const OFFLINE: usize = ONLINE_NODES;

/// Validity of certificates in the renewal test in seconds; override with `SWARM_TEST_CERT_LIFE`.
const VALIDITY_DEFAULT_S: u64 = 4;
/// Pause between writes: they overlap with every renewal, but do not use all CPU time.
const WRITE_PAUSE: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The root certificates on a node's disk.
fn roots(node: &Node) -> Result<Vec<String>> {
    let path = node.dir().join("state/certificates/swarm-root-ca.crt");
    let bundle = fs::read_to_string(path)?;
    let mut roots: Vec<_> = bundle
        .split_inclusive("-----END CERTIFICATE-----\n")
        .map(|root| root.trim().to_owned())
        .filter(|root| !root.is_empty())
        .collect();
    roots.sort_unstable();
    Ok(roots)
}

/// PIDs of the containers on the nodes that stay on. They change only if a container restarts.
fn online_pids(lab: &Lab) -> BTreeMap<String, BTreeSet<u32>> {
    let pids_on = |node: &Node| node.container_pids().unwrap().into_iter().collect();
    lab.nodes()[..ONLINE_NODES].iter().map(|node| (node.name().to_owned(), pids_on(node))).collect()
}

/// Runs `secret create` or `secret update` for the secret `pass`, with `text` as its content.
fn write_secret(node: &Node, verb: &str, text: &str) {
    let finished = node.finish(&format!("secret {verb} pass -"), text);
    assert_eq!(finished.code, 0, "secret {verb}: {finished:?}");
}

/// `SWARM_TEST_RENEWALS` overrides the number of renewals that each node must complete.
#[test]
fn certificate_renewal_interrupts_no_write() {
    let validity_s = number_from_env("SWARM_TEST_CERT_LIFE").unwrap_or(VALIDITY_DEFAULT_S);
    let renewals = number_from_env("SWARM_TEST_RENEWALS").unwrap_or(short_or_long(2, 5));
    // The daemons accept a validity of as little as one second.
    let Some(mut lab) = harness::lab_with(&["--cert-expiry-min", "1"]) else { return };
    lab.form_swarm(MANAGERS, WORKERS).unwrap();
    lab.wait_nodes_ready(NODES);
    // A root rotation renews all certificates, with the new short validity.
    let validity = format!("{validity_s}s");
    lab.node(0).ctl(&["swarm", "ca", "--rotate", "-q", "--cert-expiry", &validity]).unwrap();
    lab.node(0).run("service create -d --name web --replicas 0 --no-resolve-image web:1");

    let stop = AtomicBool::new(false);
    // This allows for five more periods of validity, and a minute for a busy machine.
    let deadline = Instant::now() + Duration::from_secs(validity_s * (renewals + 5) + 60);
    let (writes, counts) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_until(&lab, &stop));
        let must_end = || stop.load(Ordering::Relaxed) || Instant::now() > deadline;
        let counts = count_renewals(&lab, renewals, must_end);
        stop.store(true, Ordering::Relaxed);
        (writer.join().unwrap(), counts)
    });
    println!("validity {validity_s} s: {writes} writes, renewals per node {counts:?}");
    assert!(counts.iter().all(|count| *count as u64 >= renewals), "{counts:?}");
    lab.wait_nodes_ready(NODES);
}

/// Counts the renewals of each node, until all have `renewals` of them or `must_end` is true.
fn count_renewals(lab: &Lab, renewals: u64, must_end: impl Fn() -> bool) -> Vec<usize> {
    // The distinct certificates of each node. The first one is not a renewal.
    let mut seen: Vec<BTreeSet<String>> = vec![BTreeSet::new(); NODES];
    while seen.iter().any(|certificates| certificates.len() as u64 <= renewals) && !must_end() {
        for (node, certificates) in lab.nodes().iter().zip(&mut seen) {
            let path = node.dir().join("state/certificates/swarm-node.crt");
            // The daemon may be replacing the file, so only a complete certificate counts.
            certificates.extend(fs::read_to_string(path).ok().filter(|pem| pem.contains("END")));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    seen.iter().map(|certificates| certificates.len() - 1).collect()
}

/// Writes until `stop` is set, and sets it if a write fails. Returns the number of writes.
fn write_until(lab: &Lab, stop: &AtomicBool) -> usize {
    let mut writes = 0;
    while !stop.load(Ordering::Relaxed) {
        let label = format!("n={writes}");
        let write = ["service", "update", "-d", "--label-add", &label, "web"];
        // Use all managers in turn, so that two of three writes are forwarded.
        if let Err(error) = lab.node(writes % MANAGERS).ctl(&write) {
            stop.store(true, Ordering::Relaxed);
            panic!("write {writes}: {error:#}");
        }
        writes += 1;
        std::thread::sleep(WRITE_PAUSE);
    }
    writes
}

mod slow {
    use super::*;

    #[test]
    fn two_root_rotations_restart_no_task() {
        let Some(mut lab) = harness::lab() else { return };
        lab.form_swarm(MANAGERS, WORKERS).unwrap();
        lab.wait_nodes_ready(NODES);
        lab.load_examples().unwrap();
        let initial_roots = roots(lab.node(0)).unwrap();
        assert_eq!(initial_roots.len(), 1);
        let offline_name = lab.node(OFFLINE).name().to_owned();
        let create = format!("service create -d --constraint node.hostname!={offline_name}");

        // These tasks must not restart. They run on all nodes except the one that goes down.
        let one_per_node = format!("--replicas {ONLINE_NODES} --replicas-max-per-node 1");
        lab.node(0).run(&format!("{create} --name keep {one_per_node} web:1"));
        lab.wait_running("keep", ONLINE_NODES);
        let pids_before = online_pids(&lab);
        // The short grace period lets the managers mark the node as down soon.
        lab.node(0).run("update --disconnect-grace 1500ms");
        lab.node_mut(OFFLINE).power_off();
        wait_ok("the managers to notice", || {
            let states =
                lab.node(0).ctl(&["node", "ls", "--format", "{{.Hostname}} {{.Status}}"])?;
            ensure!(states.lines().any(|line| line == format!("{offline_name} Down")), "{states}");
            Ok(())
        });
        // The image and the secret of the service `roll` are updated during each rotation.
        write_secret(lab.node(0), "create", "one");
        let roll_flags = "--name roll --replicas 2 --secret pass --update-monitor 200ms";
        lab.node(0).run(&format!("{create} {roll_flags} web:1"));
        lab.wait_running("roll", 2);

        for (round, image) in [(1, "web:2"), (2, "web:1")] {
            // Each round starts on another manager. `--skip-unreachable` completes the rotation
            // without the node that is down.
            lab.node(round % MANAGERS).run("swarm ca --rotate --detach");
            lab.node(0).run(&format!("service update -d --image {image} roll"));
            write_secret(lab.node(0), "update", &format!("version {round}"));
            let root = lab.node(0).run("swarm ca --skip-unreachable -q");
            wait_ok("one root CA on all ready nodes", || {
                for index in 0..ONLINE_NODES {
                    let trusted = roots(lab.node(index))?;
                    ensure!(trusted == [root.trim()], "node {index} has {} roots", trusted.len());
                }
                Ok(())
            });
        }
        let final_roots = roots(lab.node(0)).unwrap();
        assert_ne!(final_roots, initial_roots);

        // The offline node returns after both rotations, and still trusts only the initial root.
        lab.node_mut(OFFLINE).power_on().unwrap();
        lab.node(OFFLINE).start_daemon().unwrap();
        lab.wait_nodes_ready(NODES);
        wait_ok("the offline node to have the current root CA", || {
            let trusted = roots(lab.node(OFFLINE))?;
            ensure!(trusted == final_roots, "it has {} roots", trusted.len());
            Ok(())
        });
        lab.wait_running("roll", 2);
        let pids_after = online_pids(&lab);
        for (name, pids) in pids_before {
            assert!(pids.is_subset(&pids_after[&name]), "{name}: {pids:?} of {pids_after:?}");
        }
        let history = lab.node(0).run("service ps keep --format {{.Name}}");
        assert_eq!(history.lines().count(), ONLINE_NODES, "no task was replaced");
        check_new_node_joins(&mut lab);
    }

    /// The join token contains the digest of the root, so it must follow the rotations.
    fn check_new_node_joins(lab: &mut Lab) {
        let token = lab.node(0).run("join-token -q worker");
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
        let remote = format!("{}:{MANAGER_PORT}", lab.node(0).address());
        lab.node(index).ctl(&["join", "--token", token.trim(), &remote]).unwrap();
        lab.wait_nodes_ready(NODES + 1);
    }
}
