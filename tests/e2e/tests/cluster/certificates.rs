//! Certificate renewal and root rotation while services run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::demo::{MANAGERS, WORKERS};
use harness::{Lab, Node, number_from_env, short_or_long, wait_ok, words};

const NODES: usize = MANAGERS + WORKERS;

/// Validity of certificates in the renewal test in seconds; override with `SWARM_TEST_CERT_LIFE`.
const LIFE_DEFAULT_S: u64 = 4;
/// Interval between writes of the client.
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

/// PIDs of a service's init processes by node. They only change after a restart.
fn pids(lab: &Lab, count: usize) -> Vec<(String, Vec<u32>)> {
    let nodes = lab.nodes()[..count].iter();
    nodes.map(|node| (node.name().to_owned(), node.container_pids().unwrap())).collect()
}

fn secret(node: &Node, verb: &str, text: &str) {
    let finished = node.finish(&format!("secret {verb} pass -"), text);
    assert_eq!(finished.code, 0, "secret {verb}: {finished:?}");
}

mod slow {
    use super::*;

    #[test]
    #[expect(clippy::too_many_lines, reason = "one scenario in sequential steps")]
    fn two_root_rotations_restart_no_task() {
        let Some(mut lab) = harness::lab() else {
            return;
        };
        lab.form_swarm(MANAGERS, WORKERS).unwrap();
        lab.wait_nodes_ready(NODES);
        lab.load_examples().unwrap();
        let first = roots(lab.node(0)).unwrap();
        assert_eq!(first.len(), 1);

        // These tasks must not restart. They run on all nodes except the one that goes down.
        let keep = "service create -d --name keep --replicas 4 --replicas-max-per-node 1 \
                --constraint node.hostname!=n5 web:1";
        lab.node(0).run(keep);
        lab.wait_running("keep", 4);
        let before = pids(&lab, 4);
        let grace = words("update --disconnect-grace 1500ms");
        lab.node(0).ctl(&grace).unwrap();
        lab.node_mut(4).power_off();
        wait_ok("the managers to notice", || {
            let states =
                lab.node(0).ctl(&["node", "ls", "--format", "{{.Hostname}} {{.Status}}"])?;
            ensure!(states.lines().any(|line| line == "n5 Down"), "{states}");
            Ok(())
        });
        secret(lab.node(0), "create", "one");
        let roll = "service create -d --name roll --replicas 2 --secret pass --update-monitor 200ms \
                --constraint node.hostname!=n5 web:1";
        lab.node(0).run(roll);
        lab.wait_running("roll", 2);

        for round in 1..=2 {
            // The first rotation waits for the node that is down, until it is skipped. The second
            // one skips it immediately.
            let detach = ["swarm", "ca", "--rotate", "--detach"];
            lab.node(round).ctl(&detach).unwrap();
            lab.node(0)
                .ctl(&["service", "update", "-d", "--image", &format!("web:{}", 3 - round), "roll"])
                .unwrap();
            secret(lab.node(0), "update", &format!("version {round}"));
            let root = lab.node(0).ctl(&["swarm", "ca", "--skip-unreachable", "-q"]).unwrap();
            wait_ok("one root CA on all ready nodes", || {
                for index in 0..4 {
                    let roots = roots(lab.node(index))?;
                    ensure!(roots == [root.trim()], "node {index} has {} roots", roots.len());
                }
                Ok(())
            });
        }
        let last = roots(lab.node(0)).unwrap();
        assert_ne!(last, first);

        // The node only trusts a root that was replaced twice.
        lab.node_mut(4).power_on().unwrap();
        lab.node(4).start_daemon().unwrap();
        lab.wait_nodes_ready(NODES);
        wait_ok("the offline node to have the current root CA", || {
            let roots = roots(lab.node(4))?;
            ensure!(roots == last, "it has {} roots", roots.len());
            Ok(())
        });
        lab.wait_running("roll", 2);
        let kept: BTreeMap<_, BTreeSet<_>> = pids(&lab, 4)
            .into_iter()
            .map(|(name, pids)| (name, pids.into_iter().collect()))
            .collect();
        for (name, pids) in before {
            assert!(
                pids.iter().all(|pid| kept[&name].contains(pid)),
                "{name}: {pids:?} of {kept:?}"
            );
        }
        let history = ["service", "ps", "keep", "--format", "{{.Name}}"];
        assert_eq!(lab.node(0).ctl(&history).unwrap().lines().count(), 4, "no task was replaced");
        // Joining works with the new token. The old token contains the digest of a removed root.
        let token = lab.node(0).ctl(&["join-token", "-q", "worker"]).unwrap();
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
        let remote = format!("{}:2377", lab.node(0).address());
        lab.node(index).ctl(&["join", "--token", token.trim(), &remote]).unwrap();
        lab.wait_nodes_ready(NODES + 1);
    }
}

#[test]
fn certificate_renewal_interrupts_no_write() {
    let life_s = number_from_env("SWARM_TEST_CERT_LIFE").unwrap_or(LIFE_DEFAULT_S);
    let renewals = number_from_env("SWARM_TEST_RENEWALS").unwrap_or(short_or_long(2, 5));
    let Some(mut lab) = harness::lab_with(&["--cert-expiry-min", "1"]) else {
        return;
    };
    lab.form_swarm(MANAGERS, WORKERS).unwrap();
    lab.wait_nodes_ready(NODES);
    // A root rotation renews all certificates, with the new short validity.
    let life = format!("{life_s}s");
    lab.node(0).ctl(&["swarm", "ca", "--rotate", "-q", "--cert-expiry", &life]).unwrap();
    lab.node(0).run("service create -d --name web --replicas 0 --no-resolve-image web:1");

    let lab = &lab;
    let stop = AtomicBool::new(false);
    let (writes, seen) = std::thread::scope(|scope| {
        let writer = scope.spawn(|| write_until(lab, &stop));
        let mut seen: Vec<BTreeSet<String>> = vec![BTreeSet::new(); NODES];
        let deadline =
            std::time::Instant::now() + Duration::from_secs(life_s * (renewals + 5) + 60);
        let mut reported = 0;
        // The first certificate of each node is not a renewal.
        while seen.iter().any(|of_node| (of_node.len() as u64) < renewals + 1) {
            if stop.load(Ordering::Relaxed) || std::time::Instant::now() > deadline {
                break;
            }
            for (node, of_node) in lab.nodes().iter().zip(&mut seen) {
                let path = node.dir().join("state/certificates/swarm-node.crt");
                // The file may be replaced at this moment.
                of_node.extend(fs::read_to_string(path).ok().filter(|pem| pem.contains("END")));
            }
            let least = seen.iter().map(BTreeSet::len).min().unwrap_or(0);
            if least > reported {
                reported = least;
                println!("renewals per node: {}", reported.saturating_sub(1));
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        stop.store(true, Ordering::Relaxed);
        (writer.join().unwrap(), seen)
    });
    let counts: Vec<_> = seen.iter().map(|of_node| of_node.len() - 1).collect();
    println!("validity {life_s} s: {writes} writes, renewals per node {counts:?}");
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
        // Frequent enough to overlap with every renewal, without using all CPU time.
        std::thread::sleep(WRITE_PAUSE);
    }
    writes
}
