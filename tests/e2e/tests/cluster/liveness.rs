//! A node fails: load balancing skips it, managers detect the failure, and the node recovers. Nodes
//! that only lose gossip keep their tasks.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::image::WEB_PORT;
use harness::{Lab, Node, Probe, Signal, wait_ok};

/// Number of nodes: one manager and workers.
const NODES: usize = 4;
const MANAGER: usize = 0;
/// Index of the worker whose task opens connections.
const CLIENT: usize = 1;
/// Index of the worker that fails.
const FAILING: usize = NODES - 1;

/// Long enough for gossip to consider a node dead, and too short for managers to replace its tasks.
const OUTAGE_DURATION: Duration = Duration::from_secs(3);

/// Enough connections for load balancing to use all tasks: three for each, as a margin.
const CONNECTIONS: usize = 3 * NODES;
/// The end of a gossip log line on a node that reaches all others.
const ALL_PEERS_UP: Peers = Peers { up: NODES - 1, lost: 0 };
/// The numbers of other nodes that gossip considers alive and dead.
#[derive(Clone, Copy)]
struct Peers {
    up: usize,
    lost: usize,
}

/// Creates a service with one task per node, in a cluster with a long heartbeat timeout. Returns a
/// `Probe` for each task, which sends requests from inside the task's network namespace.
fn start(lab: &mut Lab) -> Vec<Probe> {
    lab.form_swarm(1, NODES - 1).unwrap();
    lab.load_example("1").unwrap();
    let manager = lab.node(MANAGER);
    for command in [
        "update --dispatcher-heartbeat 5s",
        "network create -d overlay net",
        "service create -d --name web --mode global --network net web:1",
    ] {
        manager.run(command);
    }
    let probes = Probe::of_service(lab, MANAGER, "web", NODES).unwrap();
    for index in 0..NODES {
        wait_for_gossip(lab.node(index), ALL_PEERS_UP);
    }
    probes
}

/// Waits until the node's last gossip log line shows these numbers.
fn wait_for_gossip(node: &Node, Peers { up, lost }: Peers) {
    let wanted = format!("up={up} lost={lost}");
    wait_ok(&wanted, || {
        let lines = gossip_log(node);
        ensure!(lines.last().is_some_and(|line| line.contains(&wanted)), lines.join("\n"));
        Ok(())
    });
}

/// All gossip messages in the node's log.
fn gossip_log(node: &Node) -> Vec<String> {
    let log = std::fs::read_to_string(node.dir().join("swarmd.log")).unwrap();
    let lines = log.lines().filter(|line| line.contains("gossip membership changed"));
    // Remove the ANSI escape sequences for italic, reset and dim.
    lines
        .map(|line| line.replace("\u{1b}[3m", "").replace("\u{1b}[0m", "").replace("\u{1b}[2m", ""))
        .collect()
}

/// The service's virtual IP, as resolved by a task.
fn vip(probe: &Probe) -> SocketAddr {
    let addresses = probe.addresses_of("web").unwrap();
    assert_eq!(addresses.len(), 1, "one virtual IP: {addresses:?}");
    SocketAddr::new(addresses[0], WEB_PORT)
}

/// Opens connections, and returns the hostnames of the tasks that responded. All must be answered.
fn responding_tasks(from: &Probe, vip: SocketAddr) -> Result<BTreeSet<String>> {
    (0..CONNECTIONS).map(|_| Ok(from.whoami(vip)?["host"].clone())).collect()
}

/// Waits until exactly these tasks respond. Returns the waiting time.
fn wait_for_tasks(from: &Probe, vip: SocketAddr, tasks: &[&Probe]) -> Duration {
    let wanted: BTreeSet<String> = tasks.iter().map(|probe| probe.hostname()).collect();
    let start = Instant::now();
    wait_ok("responses of the expected tasks", || {
        let responding = responding_tasks(from, vip)?;
        ensure!(responding == wanted, "expected {wanted:?}, got {responding:?}");
        Ok(())
    });
    start.elapsed()
}

/// State and message of a node, in lower case.
fn node_status(lab: &Lab, name: &str) -> String {
    let format = "{{.Status.State}} {{.Status.Message}}";
    let inspect = ["node", "inspect", "--format", format, name];
    lab.node(MANAGER).ctl(&inspect).unwrap().trim().to_lowercase()
}

fn task_ids(probes: &[Probe]) -> BTreeSet<String> {
    probes.iter().map(|probe| probe.task.clone()).collect()
}

fn task_on(probes: &[Probe], node: usize) -> &Probe {
    probes.iter().find(|probe| probe.node == node).unwrap()
}

#[test]
fn unresponsive_node_gets_no_connections_until_it_returns() {
    let Some(mut lab) = harness::lab() else { return };
    let probes = start(&mut lab);
    let client = task_on(&probes, CLIENT);
    let web_vip = vip(client);
    let all: Vec<&Probe> = probes.iter().collect();
    wait_for_tasks(client, web_vip, &all);

    // Disconnect a node without notice. Its tasks would only be replaced after an hour.
    lab.node(MANAGER).run("update --replace-after 1h --disconnect-grace 1h");
    let failing_node = lab.node(FAILING);
    let unplugged_at = Instant::now();
    failing_node.unplug().unwrap();
    let reachable: Vec<&Probe> = probes.iter().filter(|probe| probe.node != FAILING).collect();
    let took = wait_for_tasks(client, web_vip, &reachable);
    println!("no connections to the unresponsive node after {took:?}");

    // The link returns before that time is over, so no task is replaced.
    std::thread::sleep(OUTAGE_DURATION.saturating_sub(unplugged_at.elapsed()));
    failing_node.plug().unwrap();
    wait_for_tasks(client, web_vip, &all);
    let after_outage = Probe::of_service(&lab, MANAGER, "web", NODES).unwrap();
    assert_eq!(task_ids(&after_outage), task_ids(&probes), "no task is replaced");

    // After the grace period, which is now short, the reports of peers mark the node as down.
    lab.node(MANAGER).run("update --replace-after 10s --disconnect-grace 2s");
    failing_node.unplug().unwrap();
    wait_ok("the managers to mark the node as down", || {
        let status = node_status(&lab, failing_node.name());
        ensure!(status.starts_with("down"), status);
        Ok(())
    });
    let reason = node_status(&lab, failing_node.name());
    assert!(reason.contains("peers"), "peers must report it before heartbeats expire: {reason}");

    failing_node.plug().unwrap();
    let recovered = Probe::of_service(&lab, MANAGER, "web", NODES).unwrap();
    let all_recovered: Vec<&Probe> = recovered.iter().collect();
    wait_for_tasks(task_on(&recovered, CLIENT), web_vip, &all_recovered);
    wait_for_gossip(lab.node(CLIENT), ALL_PEERS_UP);

    // Power off: the tasks of the node are gone.
    lab.node_mut(FAILING).power_off();
    let remaining: Vec<&Probe> = recovered.iter().filter(|probe| probe.node != FAILING).collect();
    wait_for_tasks(task_on(&recovered, CLIENT), web_vip, &remaining);
    lab.node_mut(FAILING).power_on().unwrap();
    lab.node(FAILING).start_daemon().unwrap();
    let rebooted = Probe::of_service(&lab, MANAGER, "web", NODES).unwrap();
    let all_rebooted: Vec<&Probe> = rebooted.iter().collect();
    wait_for_tasks(task_on(&rebooted, CLIENT), web_vip, &all_rebooted);
}

/// A command of `nft` that drops the incoming gossip of a node.
const DROP_GOSSIP: &str =
    "table inet mute { chain in { type filter hook input priority 0; udp dport 7946 drop; }; }";
/// Reverts [`DROP_GOSSIP`].
const ACCEPT_GOSSIP: &str = "delete table inet mute";

fn nft(node: &Node, rules: &str) {
    let args = ["netns", "exec", node.namespace(), "nft", rules];
    let status = Command::new("ip").args(args).status().unwrap();
    assert!(status.success(), "nft {rules}");
}

#[test]
fn node_without_gossip_keeps_its_tasks() {
    if !harness::has_package("nft", "nftables") {
        return;
    }
    let Some(mut lab) = harness::lab() else { return };
    let probes = start(&mut lab);
    // The service `single` has only one task, on the node that will lose gossip.
    let on_failing = format!("--constraint node.hostname=={}", lab.node(FAILING).name());
    lab.node(MANAGER)
        .run(&format!("service create -d --name single --network net {on_failing} web:1"));
    Probe::of_service(&lab, MANAGER, "single", 1).unwrap();
    let client = task_on(&probes, CLIENT);
    let failing_task = task_on(&probes, FAILING);
    let web_vip = vip(client);
    let all = probes.iter().collect::<Vec<_>>();

    // A restart of the daemon is not a loss of gossip: the datapath continues it.
    let failing_node = lab.node(FAILING);
    for signal in [Signal::KILL, Signal::TERM] {
        failing_node.stop_daemon(signal).unwrap();
        failing_node.start_daemon().unwrap();
        wait_for_gossip(failing_node, ALL_PEERS_UP);
        wait_for_tasks(failing_task, web_vip, &all);
        let client_log = gossip_log(lab.node(CLIENT));
        let has_lost_no_peer = client_log.iter().all(|line| line.contains("lost=0"));
        assert!(has_lost_no_peer, "after {signal:?}: {client_log:?}");
    }

    nft(lab.node(FAILING), DROP_GOSSIP);
    wait_for_gossip(lab.node(CLIENT), Peers { up: NODES - 2, lost: 1 });
    wait_for_gossip(lab.node(FAILING), Peers { up: 0, lost: NODES - 1 });
    let reachable: Vec<&Probe> = probes.iter().filter(|probe| probe.node != FAILING).collect();
    wait_for_tasks(client, web_vip, &reachable);
    // The node without gossip considers all peers dead, so it uses only its local task of `web`.
    wait_for_tasks(failing_task, web_vip, &[failing_task]);
    // The only task of a service stays in load balancing, although its node is considered dead.
    let single_vips = client.addresses_of("single").unwrap();
    responding_tasks(client, SocketAddr::new(single_vips[0], WEB_PORT)).unwrap();
    assert!(node_status(&lab, failing_node.name()).starts_with("ready"), "it responds to managers");

    nft(lab.node(FAILING), ACCEPT_GOSSIP);
    let took = wait_for_tasks(client, web_vip, &all);
    println!("all nodes alive {took:?} after gossip was restored");
    wait_for_tasks(failing_task, web_vip, &all);
    let tasks = Probe::of_service(&lab, MANAGER, "web", NODES).unwrap();
    assert_eq!(task_ids(&tasks), task_ids(&probes), "no task is replaced");
}
