//! Certificate renewal and root rotation while services run.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::demo::{MANAGERS, WORKERS};
use harness::{Lab, Node, short_or_long, wait_ok};

const NODES: usize = MANAGERS + WORKERS;
const MANAGER_PORT: u16 = 2377;
/// The number of nodes that stay on during the root rotations: all except the last worker.
const ONLINE_NODES: usize = NODES - 1;
/// Index of that last worker.
const OFFLINE: usize = ONLINE_NODES;

/// A write can fail during an election. With these timeouts, a busy machine causes none.
const NO_ELECTIONS: [&str; 2] = ["--raft-election-min=10000", "--raft-election-max=15000"];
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
fn online_pids(lab: &Lab) -> BTreeMap<String, BTreeSet<u32>> {
    let pids_on = |node: &Node| node.container_pids().unwrap().into_iter().collect();
    lab.nodes()[..ONLINE_NODES].iter().map(|node| (node.name().to_owned(), pids_on(node))).collect()
}

/// Runs `secret create` or `secret update` for the secret `pass`, with `text` as its content.
fn write_secret(node: &Node, verb: &str, text: &str) {
    let finished = node.finish(&format!("secret {verb} pass -"), text);
    assert_eq!(finished.code, 0, "secret {verb}: {finished:?}");
}

/// A rotation makes each node renew its certificate at once, so no certificate has to expire soon.
#[test]
fn root_rotation_interrupts_no_write() {
    let Some(mut lab) = harness::lab_with(&NO_ELECTIONS) else { return };
    lab.form_swarm(MANAGERS, 1).unwrap();
    lab.wait_nodes_ready(MANAGERS + 1);
    lab.node(0).run("service create -d --name web --replicas 0 --no-resolve-image web:1");
    lab.node(0).run("client create ci --role operator --output -");
    for _ in 0..short_or_long(1, 5) {
        let before: Vec<String> = lab.nodes().iter().map(certificate).collect();
        std::thread::scope(|scope| {
            let rotation = scope.spawn(|| lab.node(0).run("swarm ca --rotate -q"));
            while !rotation.is_finished() {
                write_through_each_manager(&lab);
            }
        });
        write_through_each_manager(&lab);
        for node in lab.nodes() {
            assert!(!before.contains(&certificate(node)), "{} has not renewed", node.name());
        }
    }
    let overview = lab.node(0).run("overview");
    assert!(overview.contains("client ci is locked out"), "{overview}");
}

fn certificate(node: &Node) -> String {
    let path = node.state_dir().join("certificates/swarm-node.crt");
    wait_ok("the certificate", || Ok(fs::read_to_string(&path)?))
}

fn write_through_each_manager(lab: &Lab) {
    for manager in &lab.nodes()[..MANAGERS] {
        manager.run(&format!("service update -d --label-add writer={} web", manager.name()));
        std::thread::sleep(WRITE_PAUSE);
    }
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
