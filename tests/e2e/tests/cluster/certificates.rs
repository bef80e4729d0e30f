//! Certificate renewal and root rotation while services run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::demo::{MANAGERS, WORKERS};
use harness::{Lab, Node, number_from_env, short_or_long, wait_ok};

const NODES: usize = MANAGERS + WORKERS;
/// Index of the last worker, `n5`, which is off during the root rotations.
const OFFLINE: usize = NODES - 1;

/// Validity of certificates in the renewal test in seconds; override with `SWARM_TEST_CERT_LIFE`.
const VALIDITY_DEFAULT_S: u64 = 4;
/// Pause between writes: they overlap with every renewal, but do not use all CPU time.
const WRITE_PAUSE: Duration = Duration::from_millis(20);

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
fn online_pids(lab: &Lab) -> Vec<(String, Vec<u32>)> {
    let nodes = lab.nodes()[..OFFLINE].iter();
    nodes.map(|node| (node.name().to_owned(), node.container_pids().unwrap())).collect()
}

/// Runs `secret create` or `secret update` for the secret `pass`, with `text` as its content.
fn write_secret(node: &Node, verb: &str, text: &str) {
    let finished = node.finish(&format!("secret {verb} pass -"), text);
    assert_eq!(finished.code, 0, "secret {verb}: {finished:?}");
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

        // These tasks must not restart. They run on all nodes except the one that goes down.
        let keep = "service create -d --name keep --replicas 4 --replicas-max-per-node 1 \
                --constraint node.hostname!=n5 web:1";
        lab.node(0).run(keep);
        lab.wait_running("keep", 4);
        let pids_before = online_pids(&lab);
        lab.node(0).run("update --disconnect-grace 1500ms");
        lab.node_mut(OFFLINE).power_off();
        wait_ok("the managers to notice", || {
            let states =
                lab.node(0).ctl(&["node", "ls", "--format", "{{.Hostname}} {{.Status}}"])?;
            ensure!(states.lines().any(|line| line == "n5 Down"), "{states}");
            Ok(())
        });
        // The image and the secret of the service `roll` are updated during each rotation.
        write_secret(lab.node(0), "create", "one");
        let roll = "service create -d --name roll --replicas 2 --secret pass --update-monitor 200ms \
                --constraint node.hostname!=n5 web:1";
        lab.node(0).run(roll);
        lab.wait_running("roll", 2);

        for (round, image) in [(1, "web:2"), (2, "web:1")] {
            // The first rotation waits for the node that is down, until it is skipped. The second
            // one skips it immediately.
            let rotating_manager = lab.node(round);
            rotating_manager.run("swarm ca --rotate --detach");
            lab.node(0).run(&format!("service update -d --image {image} roll"));
            write_secret(lab.node(0), "update", &format!("version {round}"));
            let root = lab.node(0).run("swarm ca --skip-unreachable -q");
            wait_ok("one root CA on all ready nodes", || {
                for index in 0..OFFLINE {
                    let roots = roots(lab.node(index))?;
                    ensure!(roots == [root.trim()], "node {index} has {} roots", roots.len());
                }
                Ok(())
            });
        }
        let final_roots = roots(lab.node(0)).unwrap();
        assert_ne!(final_roots, initial_roots);

        // Node n5 returns after both rotations, and still trusts only the initial root.
        lab.node_mut(OFFLINE).power_on().unwrap();
        lab.node(OFFLINE).start_daemon().unwrap();
        lab.wait_nodes_ready(NODES);
        wait_ok("the offline node to have the current root CA", || {
            let roots = roots(lab.node(OFFLINE))?;
            ensure!(roots == final_roots, "it has {} roots", roots.len());
            Ok(())
        });
        lab.wait_running("roll", 2);
        let pids_after: BTreeMap<_, BTreeSet<_>> = online_pids(&lab)
            .into_iter()
            .map(|(name, pids)| (name, pids.into_iter().collect()))
            .collect();
        for (name, pids) in pids_before {
            assert!(
                pids.iter().all(|pid| pids_after[&name].contains(pid)),
                "{name}: {pids:?} of {pids_after:?}"
            );
        }
        let history = ["service", "ps", "keep", "--format", "{{.Name}}"];
        assert_eq!(lab.node(0).ctl(&history).unwrap().lines().count(), 4, "no task was replaced");
        // The new join token, which contains the digest of the new root, works.
        let token = lab.node(0).run("join-token -q worker");
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
        let remote = format!("{}:2377", lab.node(0).address());
        lab.node(index).ctl(&["join", "--token", token.trim(), &remote]).unwrap();
        lab.wait_nodes_ready(NODES + 1);
    }
}

#[test]
fn certificate_renewal_interrupts_no_write() {
    let validity_s = number_from_env("SWARM_TEST_CERT_LIFE").unwrap_or(VALIDITY_DEFAULT_S);
    let renewals = number_from_env("SWARM_TEST_RENEWALS").unwrap_or(short_or_long(2, 5));
    let Some(mut lab) = harness::lab_with(&["--cert-expiry-min", "1"]) else { return };
    lab.form_swarm(MANAGERS, WORKERS).unwrap();
    lab.wait_nodes_ready(NODES);
    // A root rotation renews all certificates, with the new short validity.
    let validity = format!("{validity_s}s");
    lab.node(0).ctl(&["swarm", "ca", "--rotate", "-q", "--cert-expiry", &validity]).unwrap();
    lab.node(0).run("service create -d --name web --replicas 0 --no-resolve-image web:1");

    let lab = &lab;
    let stop = AtomicBool::new(false);
    let (writes, seen) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_until(lab, &stop));
        let mut seen: Vec<BTreeSet<String>> = vec![BTreeSet::new(); NODES];
        // The deadline allows for five more periods of validity, and a minute for a busy machine.
        let deadline =
            std::time::Instant::now() + Duration::from_secs(validity_s * (renewals + 5) + 60);
        let mut fewest_printed = 0;
        // `seen` has the distinct certificates of each node. The first one is not a renewal.
        while seen.iter().any(|certificates| (certificates.len() as u64) < renewals + 1) {
            if stop.load(Ordering::Relaxed) || std::time::Instant::now() > deadline {
                break;
            }
            for (node, pems) in lab.nodes().iter().zip(&mut seen) {
                let path = node.dir().join("state/certificates/swarm-node.crt");
                // The daemon may be replacing the file, so only a complete certificate counts.
                pems.extend(fs::read_to_string(path).ok().filter(|pem| pem.contains("END")));
            }
            let fewest_seen = seen.iter().map(BTreeSet::len).min().unwrap_or(0);
            if fewest_seen > fewest_printed {
                fewest_printed = fewest_seen;
                println!("renewals per node: {}", fewest_printed.saturating_sub(1));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        stop.store(true, Ordering::Relaxed);
        (writer.join().unwrap(), seen)
    });
    let counts: Vec<_> = seen.iter().map(|certificates| certificates.len() - 1).collect();
    println!("validity {validity_s} s: {writes} writes, renewals per node {counts:?}");
    assert!(counts.iter().all(|count| *count as u64 >= renewals), "{counts:?}");
    lab.wait_nodes_ready(NODES);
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
