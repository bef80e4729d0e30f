//! Containers keep running while daemons restart, and a daemon notices those that exited meanwhile.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::demo::{Demo, MANAGERS, Silent, WORKERS};
use harness::image::WEB_PORT;
use harness::{HostOptions, Lab, Node, Signal, wait_ok};

use crate::cluster::rolling::disturbed_nodes;

const NODES: usize = MANAGERS + WORKERS;

/// PIDs of the program `web`, which all containers here run. They change if one is replaced.
fn container_pids(lab: &Lab) -> Result<BTreeMap<String, Vec<u32>>> {
    lab.nodes()
        .iter()
        .map(|node| {
            let mut pids = node.pids_of("web")?;
            pids.sort_unstable();
            Ok((node.name().to_owned(), pids))
        })
        .collect()
}

#[test]
fn containers_survive_daemon_restarts() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(MANAGERS, WORKERS).unwrap();
    lab.wait_nodes_ready(NODES);
    lab.load_example("1").unwrap();
    // The service `web` of the demo has one task on each node.
    let custom_image = None;
    Demo::new(&mut lab, &mut Silent, custom_image).create_web().unwrap();
    let before = container_pids(&lab).unwrap();
    assert!(before.values().all(|pids| pids.len() == 1), "{before:?}");

    for signal in [Signal::KILL, Signal::TERM] {
        // These are a manager and a worker, or in a long run all nodes.
        for index in disturbed_nodes() {
            lab.node(index).stop_daemon(signal).unwrap();
            lab.node(index).start_daemon().unwrap();
            lab.wait_nodes_ready(NODES);
        }
        lab.wait_running("web", NODES);
        assert_eq!(container_pids(&lab).unwrap(), before, "after {signal:?}");
    }
    let history = ["service", "ps", "web", "--format", "{{.Name}} {{.CurrentState}}"];
    let tasks = lab.node(0).ctl(&history).unwrap();
    assert_eq!(tasks.lines().count(), NODES, "no task was replaced:\n{tasks}");
}

#[test]
fn container_exit_during_daemon_restart_is_detected() {
    // Also tests the daemon on a host with all properties that the lab can imitate.
    let daemon_args = [];
    let Some(mut lab) = harness::lab_on(HostOptions::real(), &daemon_args) else { return };
    lab.form_swarm(1, 0).unwrap();
    lab.load_example("1").unwrap();
    lab.node(0).run("service create -d --name one --restart-delay 0s web:1");
    lab.wait_running("one", 1);

    let node = lab.node(0);
    let old_pids = node.pids_of("web").unwrap();
    node.stop_daemon(Signal::KILL).unwrap();
    node.signal(old_pids[0], Signal::KILL).unwrap();
    node.start_daemon().unwrap();
    wait_ok("the replacement", || {
        let pids = node.pids_of("web")?;
        ensure!(pids.len() == 1 && pids != old_pids, "{pids:?}");
        Ok(())
    });
}

/// Requests the page of the service until `is_over`. Returns the number of requests and the errors.
fn request_pages(lab: &Lab, is_over: &AtomicBool) -> (usize, Vec<String>) {
    let mut requests = 0;
    let mut errors = vec![];
    while !is_over.load(Ordering::Relaxed) {
        requests += 1;
        let page = lab.fetch(lab.node(0).address(), WEB_PORT, "/");
        errors.extend(page.err().map(|error| format!("{error:#}")));
        // Without a pause, the client would take a core from the daemons.
        std::thread::sleep(Duration::from_millis(5));
    }
    (requests, errors)
}

/// Waits until the nodes that are not `Ready` have exactly these states.
fn wait_unready_states(manager: &Node, states: &[&str]) {
    wait_ok(&format!("the states {states:?}"), || {
        let list = manager.ctl(&["node", "ls", "--format", "{{.Status}}"])?;
        let others: Vec<&str> = list.lines().filter(|state| *state != "Ready").collect();
        ensure!(others == states, "{list}");
        Ok(())
    });
}

mod slow {
    use super::*;

    #[test]
    fn services_do_not_notice_the_loss_of_daemons() {
        /// Longer than the disconnect grace period below, and than the time to elect a leader.
        const OUTAGE: Duration = Duration::from_secs(5);
        let Some(lab) = harness::swarm(MANAGERS, WORKERS) else { return };
        for command in [
            "update --dispatcher-heartbeat 500ms --disconnect-grace 1500ms",
            "service create -d --name web --mode global --publish 8080:8080 web:1",
            "service create -d --name db --mode global --mount source=db,target=/data web:1",
        ] {
            lab.node(0).run(command);
        }
        for service in ["web", "db"] {
            lab.wait_running(service, NODES);
        }
        let before = container_pids(&lab).unwrap();
        let is_over = AtomicBool::new(false);
        let (requests, errors) = std::thread::scope(|scope| {
            let client = scope.spawn(|| request_pages(&lab, &is_over));
            // Kill a worker, and then two of three managers. The second loss leaves no quorum, so
            // no manager can observe the states of the nodes.
            let worker: &[usize] = &[NODES - 1];
            let two_managers: &[usize] = &[1, 2];
            for (lost, observer) in [(worker, Some(lab.node(0))), (two_managers, None)] {
                for index in lost {
                    lab.node(*index).stop_daemon(Signal::KILL).unwrap();
                }
                // Nothing may happen to the containers in this time, so there is no event to await.
                std::thread::sleep(OUTAGE);
                if let Some(observer) = observer {
                    wait_unready_states(observer, &["Disconnected"]);
                }
                for index in lost {
                    lab.node(*index).start_daemon().unwrap();
                }
                wait_unready_states(lab.node(0), &[]);
                assert_eq!(
                    container_pids(&lab).unwrap(),
                    before,
                    "without the daemons of {lost:?}"
                );
            }
            is_over.store(true, Ordering::Relaxed);
            client.join().unwrap()
        });
        assert!(requests > 0 && errors.is_empty(), "of {requests} requests: {errors:?}");
    }
}
