//! No request is lost while daemons are restarted, nodes are drained and a service is updated.

use std::net::SocketAddr;

use anyhow::ensure;
use harness::demo::{MANAGERS, WORKERS};
use harness::image::ImageRecipe;
use harness::load::{Load, Outcome};
use harness::{Lab, Signal, calls, short_or_long, wait_ok, wait_until, words};

const NODES: usize = MANAGERS + WORKERS;
const REPLICAS: usize = 5;
const PORT: u16 = 8080;

/// Number of successful requests between two changes.
const RESPONSES_BETWEEN_CHANGES: u64 = 100;

/// The nodes to restart or drain: the first leader and a worker, or in a long run all nodes.
pub(super) fn disturbed_nodes() -> Vec<usize> {
    short_or_long(vec![0, NODES - 1], (0..NODES).collect())
}

/// Loads four versions of the example image. Only the first two have a health check. The others
/// listen half a second after their start.
fn load_images(lab: &Lab) {
    for version in ["1", "2", "3", "4"] {
        let is_checked = ["1", "2"].contains(&version);
        let delay = if is_checked { "0" } else { "0.5" };
        let recipe = ImageRecipe {
            name: &format!("checked:{version}"),
            program: &lab.programs().web,
            command: &["/bin/web"],
            env: &[&format!("VERSION={version}"), &format!("START_SECONDS={delay}")],
            check: if is_checked { &["/bin/web", "check"] } else { &[] },
        };
        lab.load_image(&recipe).unwrap();
    }
}

/// Creates five nodes and a service with five replicas. Returns its published port at the IPv4 and
/// IPv6 address of each node.
fn start_service(lab: &mut Lab) -> Vec<SocketAddr> {
    lab.form_swarm(MANAGERS, WORKERS).unwrap();
    lab.wait_nodes_ready(NODES);
    load_images(lab);
    let create = "service create -d --name web --replicas 5 --publish 8080:8080 \
                  --update-order start-first --update-monitor 500ms --restart-delay 0s checked:1";
    lab.node(0).run(create);
    lab.wait_running("web", REPLICAS);
    let nodes = lab.nodes().iter();
    let ips = nodes.flat_map(|node| [node.address(), node.address_v6()]);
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

#[test]
fn rolling_updates_lose_no_request() {
    let Some(mut lab) = harness::lab() else { return };
    let addresses = start_service(&mut lab);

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

    // The last update replaces a version without a health check by another one.
    for version in ["2", "3", "4"] {
        let load = Load::start(&lab, &addresses);
        wait_for_more_responses(&load);
        let update = format!("service update -d --image checked:{version} web");
        lab.node(0).run(&update);
        wait_ok("the update", || {
            let service = lab.node(0).ctl_json(&["service", "inspect", "web"])?;
            let image = &service[0]["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"];
            let state = &service[0]["UpdateStatus"]["State"];
            let name = format!("checked:{version}");
            let is_new = image.as_str().is_some_and(|image| image.starts_with(&name));
            ensure!(is_new && state == "completed", "{image}: {state}");
            Ok(())
        });
        // An update is complete before the last of the old tasks have stopped.
        wait_until("the end of the old tasks", || {
            let nodes = lab.nodes().iter();
            let counts = nodes.map(|node| Ok(node.container_pids()?.len()));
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
    let addresses = start_service(&mut lab);
    let load = Load::start(&lab, &addresses);
    wait_for_more_responses(&load);
    for index in disturbed_nodes() {
        let set_availability = |availability: &str| {
            let node = lab.node(index).name();
            let update = format!("node update --availability {availability} {node}");
            lab.node(0).run(&update);
        };
        set_availability("drain --wait");
        assert!(lab.node(index).container_pids().unwrap().is_empty());
        wait_for_more_responses(&load);
        set_availability("active");
    }
    assert_nothing_lost("drained nodes", &load.stop().unwrap());
}

mod slow {
    use super::*;

    #[test]
    fn returning_node_keeps_its_tasks_and_loses_no_request() {
        let Some(mut lab) = harness::lab() else { return };
        let addresses = start_service(&mut lab);
        let ctl = |line: &str| lab.node(0).ctl(&words(line));
        ctl("update --disconnect-grace 5m").unwrap();
        let running_task_ids = || {
            let tasks = ctl("service ps --format {{.ID}}={{.CurrentState}} web")?;
            let running = tasks.lines().filter_map(|line| line.split_once("=Running"));
            anyhow::Ok(running.map(|(id, _)| id.to_owned()).collect::<Vec<_>>())
        };
        let unplugged = lab.node(NODES - 1);
        let tasks = running_task_ids().unwrap();
        let containers = unplugged.container_pids().unwrap();
        unplugged.unplug().unwrap();
        // The task of the unplugged node is still listed as running, next to its replacement.
        wait_until("a replacement", || Ok(running_task_ids()?.len() == tasks.len() + 1));

        // The last two addresses, IPv4 and IPv6, belong to the unplugged node and get no requests.
        let load = Load::start(&lab, &addresses[..addresses.len() - 2]);
        wait_for_more_responses(&load);
        unplugged.plug().unwrap();
        wait_until("the end of the replacement", || Ok(running_task_ids()? == tasks));
        wait_for_more_responses(&load);
        assert_nothing_lost("return of a node", &load.stop().unwrap());
        assert!(unplugged.container_pids().unwrap().contains(&containers[0]));
    }
}
