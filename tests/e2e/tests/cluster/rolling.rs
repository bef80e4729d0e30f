//! No request is lost while daemons are restarted, nodes are drained and a service is updated.

use std::net::SocketAddr;

use anyhow::ensure;
use harness::demo::{MANAGERS, WORKERS};
use harness::image::{ImageRecipe, WEB_PORT};
use harness::load::{Load, Outcome};
use harness::{Lab, Signal, calls, short_or_long, wait_ok, wait_until};

const NODES: usize = MANAGERS + WORKERS;
const REPLICAS: usize = 5;
const PORT: u16 = 8080;

/// Number of successful requests between two changes.
const RESPONSES_BETWEEN_CHANGES: u64 = 100;

/// The nodes to restart or drain: node 0, which formed the swarm, and a worker; in a long run all.
pub(super) fn disturbed_nodes() -> Vec<usize> {
    short_or_long(vec![0, NODES - 1], (0..NODES).collect())
}

/// Loads four versions of the example image. Only the first two have a health check. The others
/// listen half a second after their start.
fn load_images(lab: &Lab) {
    for version in ["1", "2", "3", "4"] {
        let has_health_check = ["1", "2"].contains(&version);
        let start_seconds = if has_health_check { "0" } else { "0.5" };
        let recipe = ImageRecipe {
            name: &format!("app:{version}"),
            program: &lab.programs().web,
            command: &["/bin/web"],
            env: &[&format!("VERSION={version}"), &format!("START_SECONDS={start_seconds}")],
            check: if has_health_check { &["/bin/web", "check"] } else { &[] },
        };
        lab.load_image(&recipe).unwrap();
    }
}

/// Forms a swarm and creates the service `web`. Returns its published port at the IPv4 and IPv6
/// address of each node.
fn start_swarm_with_service(lab: &mut Lab) -> Vec<SocketAddr> {
    lab.form_swarm(MANAGERS, WORKERS).unwrap();
    lab.wait_nodes_ready(NODES);
    load_images(lab);
    lab.node(0).run(&format!(
        "service create -d --name web --replicas {REPLICAS} --publish {PORT}:{WEB_PORT} \
         --update-order start-first --update-monitor 500ms --restart-delay 0s app:1"
    ));
    lab.wait_running("web", REPLICAS);
    let ips = lab.nodes().iter().flat_map(|node| [node.address(), node.address_v6()]);
    let addresses: Vec<_> = ips.map(|address| SocketAddr::new(address, PORT)).collect();
    for address in &addresses {
        wait_ok("an answer", || lab.outside(|| calls::whoami(*address)));
    }
    addresses
}

fn wait_for_more_responses(load: &Load) {
    let enough = load.responses() + RESPONSES_BETWEEN_CHANGES;
    wait_until("more responses", || Ok(load.responses() >= enough));
}

fn assert_nothing_lost(phase: &str, outcome: &Outcome) {
    let Outcome { responses, lasted, reconnects, lost } = outcome;
    println!("{phase}: {responses} responses in {lasted:.1?}, {reconnects} reconnects");
    assert!(lost.is_empty(), "{phase}: {} lost: {lost:#?}", lost.len());
}

/// Covers both kinds of rolling update: first of the daemons, then of the service.
#[test]
fn rolling_updates_lose_no_request() {
    let Some(mut lab) = harness::lab() else { return };
    let addresses = start_swarm_with_service(&mut lab);

    let load = Load::start(&lab, &addresses);
    wait_for_more_responses(&load);
    for signal in [Signal::TERM, Signal::KILL] {
        for index in disturbed_nodes() {
            lab.node(index).stop_daemon(signal).unwrap();
            wait_for_more_responses(&load);
            lab.node(index).start_daemon().unwrap();
            lab.wait_nodes_ready(NODES);
            wait_for_more_responses(&load);
        }
    }
    assert_nothing_lost("restarts", &load.stop().unwrap());

    // The updates go from one health check to another, then to none, and from none to none.
    // Without a check, a task runs before it listens, and must not get requests yet.
    for version in ["2", "3", "4"] {
        let load = Load::start(&lab, &addresses);
        wait_for_more_responses(&load);
        let update = format!("service update -d --image app:{version} web");
        lab.node(0).run(&update);
        wait_ok("the update", || {
            let service = &lab.node(0).ctl_json(&["service", "inspect", "web"])?[0];
            let image = &service["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"];
            let state = &service["UpdateStatus"]["State"];
            let name = format!("app:{version}");
            let is_new = image.as_str().is_some_and(|image| image.starts_with(&name));
            ensure!(is_new && state == "completed", "{image}: {state}");
            Ok(())
        });
        // An update is complete before the last of the old tasks have stopped.
        wait_until("the end of the old tasks", || {
            let counts = lab.nodes().iter().map(|node| Ok(node.container_pids()?.len()));
            Ok(counts.sum::<anyhow::Result<usize>>()? == REPLICAS)
        });
        // The old tasks close the persistent connections of the load, which then reconnects.
        wait_until("closed connections", || Ok(load.reconnects() > 0));
        wait_for_more_responses(&load);
        assert_nothing_lost(&format!("update to version {version}"), &load.stop().unwrap());
        for address in &addresses {
            assert_eq!(lab.outside(|| calls::whoami(*address)).unwrap().version, version);
        }
    }
}

#[test]
fn draining_nodes_loses_no_request() {
    let Some(mut lab) = harness::lab() else { return };
    let addresses = start_swarm_with_service(&mut lab);
    let load = Load::start(&lab, &addresses);
    wait_for_more_responses(&load);
    for index in disturbed_nodes() {
        let name = lab.node(index).name();
        lab.node(0).run(&format!("node update --availability drain --wait {name}"));
        assert!(lab.node(index).container_pids().unwrap().is_empty());
        wait_for_more_responses(&load);
        lab.node(0).run(&format!("node update --availability active {name}"));
    }
    assert_nothing_lost("drained nodes", &load.stop().unwrap());
}

mod slow {
    use super::*;

    #[test]
    fn returning_node_keeps_its_tasks_and_loses_no_request() {
        let Some(mut lab) = harness::lab() else { return };
        let addresses = start_swarm_with_service(&mut lab);
        // With the long grace period, the managers do not give up the task of the unplugged node.
        lab.node(0).run("update --disconnect-grace 5m");
        let running_task_ids = || {
            let running = lab.node(0).tasks("web")?.into_iter().filter(harness::Task::is_running);
            anyhow::Ok(running.map(|task| task.id).collect::<Vec<_>>())
        };
        let unplugged = lab.node(NODES - 1);
        let original_ids = running_task_ids().unwrap();
        let original_pids = unplugged.container_pids().unwrap();
        unplugged.unplug().unwrap();
        // The task of the unplugged node is still listed as running, next to its replacement.
        wait_until("a replacement", || Ok(running_task_ids()?.len() == original_ids.len() + 1));

        // The last two addresses, IPv4 and IPv6, belong to the unplugged node and get no requests.
        let load = Load::start(&lab, &addresses[..addresses.len() - 2]);
        wait_for_more_responses(&load);
        unplugged.plug().unwrap();
        wait_until("the end of the replacement", || Ok(running_task_ids()? == original_ids));
        wait_for_more_responses(&load);
        assert_nothing_lost("return of a node", &load.stop().unwrap());
        assert!(unplugged.container_pids().unwrap().contains(&original_pids[0]));
    }
}
