//! Node failures: load balancing skips the node, managers detect it, and it recovers. Nodes that
//! only lose gossip keep their tasks.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::image::WEB_PORT;
use harness::{Lab, Node, Probe, Signal, wait_ok};

/// Number of nodes: one manager and workers.
const NODES: usize = 4;
/// Indexes of two workers: the one whose task opens connections, and `n4`, which fails.
const CLIENT: usize = 1;
const FAILING: usize = NODES - 1;

/// Longer than the timeouts of gossip and heartbeats.
const LINK_FAILURE: Duration = Duration::from_secs(3);

/// Number of connections after which load balancing has used all tasks.
const CONNECTIONS: usize = 3 * NODES;

/// Creates a service with one task per node, in a cluster with a long heartbeat timeout. Returns a
/// `Probe` for each task, which sends requests from inside the task's network namespace.
fn start(lab: &mut Lab) -> Vec<Probe> {
    lab.form_swarm(1, NODES - 1).unwrap();
    lab.load_examples().unwrap();
    let manager = lab.node(0);
    for command in [
        "update --dispatcher-heartbeat 5s",
        "network create -d overlay net",
        "service create -d --name web --mode global --network net web:1",
    ] {
        manager.run(command);
    }
    let probes = Probe::of_service(lab, 0, "web", NODES).unwrap();
    for index in 0..NODES {
        wait_for_gossip(lab.node(index), NODES - 1, 0);
    }
    probes
}

/// Waits until the node's last gossip log line shows `up` alive and `lost` dead peers.
fn wait_for_gossip(node: &Node, up: usize, lost: usize) {
    let wanted = format!("up={up} lost={lost}");
    wait_ok(&wanted, || {
        let gossip_log = gossip_log(node);
        let is_logged = gossip_log.last().is_some_and(|line| line.contains(&wanted));
        ensure!(is_logged, gossip_log.join("\n"));
        Ok(())
    });
}

/// All gossip messages in the node's log.
fn gossip_log(node: &Node) -> Vec<String> {
    let log = std::fs::read_to_string(node.dir().join("swarmd.log")).unwrap();
    let lines = log.lines().filter(|line| line.contains("gossip membership changed"));
    // Remove the ANSI escape sequences for italic, reset and dim.
    lines
        .map(|line| line.replace("\u{1b}[3m", "").replace("\u{1b}[0m", ""))
        .map(|line| line.replace("\u{1b}[2m", ""))
        .collect()
}

/// The service's virtual IP, as resolved by a task.
fn vip(probe: &Probe) -> SocketAddr {
    let addresses = probe.addresses_of("web").unwrap();
    assert_eq!(addresses.len(), 1, "one virtual IP: {addresses:?}");
    SocketAddr::new(addresses[0], WEB_PORT)
}

/// Opens connections and returns which tasks responded. Fails if one is not answered.
fn responding_hosts(from: &Probe, vip: SocketAddr) -> Result<BTreeSet<String>> {
    (0..CONNECTIONS).map(|_| Ok(from.whoami(vip)?["host"].clone())).collect()
}

/// Waits until exactly these tasks respond. Returns the waiting time.
fn wait_responders(from: &Probe, vip: SocketAddr, tasks: &[&Probe]) -> Duration {
    let wanted: BTreeSet<String> = tasks.iter().map(|probe| probe.hostname()).collect();
    let start = Instant::now();
    wait_ok("responses of the expected tasks", || {
        let hosts = responding_hosts(from, vip)?;
        ensure!(hosts == wanted, "expected {wanted:?}, got {hosts:?}");
        Ok(())
    });
    start.elapsed()
}

/// State and message of a node.
fn node_status(lab: &Lab, name: &str) -> String {
    let format = "{{.Status.State}} {{.Status.Message}}";
    let inspect = ["node", "inspect", "--format", format, name];
    lab.node(0).ctl(&inspect).unwrap().trim().to_lowercase()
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
    let web = vip(client);
    let all: Vec<&Probe> = probes.iter().collect();
    wait_responders(client, web, &all);

    // Disconnect a node without notice. The managers wait 10 s before they replace its tasks.
    lab.node(0).run("update --replace-after 10s");
    let failing_node = lab.node(FAILING);
    let unplugged_at = Instant::now();
    failing_node.unplug().unwrap();
    let reachable: Vec<&Probe> = probes.iter().filter(|probe| probe.node != FAILING).collect();
    let took = wait_responders(client, web, &reachable);
    println!("no connections to the unresponsive node after {took:?}");

    // The link returns before that time is over, so no task is replaced.
    std::thread::sleep(LINK_FAILURE.saturating_sub(unplugged_at.elapsed()));
    failing_node.plug().unwrap();
    wait_responders(client, web, &all);
    let after_outage = Probe::of_service(&lab, 0, "web", NODES).unwrap();
    assert_eq!(task_ids(&after_outage), task_ids(&probes), "no task is replaced");

    // With a short grace period, the reports of peers mark the node as down.
    lab.node(0).run("update --disconnect-grace 2s");
    failing_node.unplug().unwrap();
    wait_ok("the managers to mark the node as down", || {
        let status = node_status(&lab, failing_node.name());
        ensure!(status.starts_with("down"), status);
        Ok(())
    });
    let reason = node_status(&lab, failing_node.name());
    assert!(reason.contains("peers"), "reported before the heartbeats expired: {reason}");

    failing_node.plug().unwrap();
    let recovered = Probe::of_service(&lab, 0, "web", NODES).unwrap();
    let all: Vec<&Probe> = recovered.iter().collect();
    wait_responders(task_on(&recovered, CLIENT), web, &all);
    wait_for_gossip(lab.node(CLIENT), NODES - 1, 0);

    // Power off: the tasks of the node are gone.
    lab.node_mut(FAILING).power_off();
    let reachable: Vec<&Probe> = recovered.iter().filter(|probe| probe.node != FAILING).collect();
    wait_responders(task_on(&recovered, CLIENT), web, &reachable);
    lab.node_mut(FAILING).power_on().unwrap();
    lab.node(FAILING).start_daemon().unwrap();
    let recovered = Probe::of_service(&lab, 0, "web", NODES).unwrap();
    let all: Vec<&Probe> = recovered.iter().collect();
    wait_responders(task_on(&recovered, CLIENT), web, &all);
}

/// Commands of `nft` that drop the incoming gossip of a node, and accept it again.
const DROP_GOSSIP: &str =
    "table inet mute { chain in { type filter hook input priority 0; udp dport 7946 drop; }; }";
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
    let create = "service create -d --name only --network net --constraint node.hostname==n4 web:1";
    lab.node(0).run(create);
    Probe::of_service(&lab, 0, "only", 1).unwrap();
    let client = task_on(&probes, CLIENT);
    let failing_task = task_on(&probes, FAILING);
    let web = vip(client);
    let all = probes.iter().collect::<Vec<_>>();

    // Gossip continues while the daemon is replaced.
    let failing_node = lab.node(FAILING);
    for signal in [Signal::KILL, Signal::TERM] {
        failing_node.stop_daemon(signal).unwrap();
        failing_node.start_daemon().unwrap();
        wait_for_gossip(failing_node, NODES - 1, 0);
        wait_responders(failing_task, web, &all);
        let reported_losses: Vec<String> = gossip_log(lab.node(CLIENT))
            .into_iter()
            .filter(|line| !line.contains("lost=0"))
            .collect();
        assert!(reported_losses.is_empty(), "after {signal:?}: {reported_losses:?}");
    }

    nft(lab.node(FAILING), DROP_GOSSIP);
    wait_for_gossip(lab.node(CLIENT), NODES - 2, 1);
    wait_for_gossip(lab.node(FAILING), 0, NODES - 1);
    let reachable: Vec<&Probe> = probes.iter().filter(|probe| probe.node != FAILING).collect();
    wait_responders(client, web, &reachable);
    // The node without gossip considers all peers dead, so it uses only its local task of `web`.
    wait_responders(failing_task, web, &[failing_task]);
    // The only task of a service stays in load balancing, although its node is considered dead.
    let only_vips = client.addresses_of("only").unwrap();
    responding_hosts(client, SocketAddr::new(only_vips[0], WEB_PORT)).unwrap();
    assert!(node_status(&lab, "n4").starts_with("ready"), "it responds to managers");

    nft(lab.node(FAILING), ACCEPT_GOSSIP);
    let took = wait_responders(client, web, &all);
    println!("all nodes alive {took:?} after gossip was restored");
    wait_responders(failing_task, web, &all);
    let tasks = Probe::of_service(&lab, 0, "web", NODES).unwrap();
    assert_eq!(task_ids(&tasks), task_ids(&probes), "no task is replaced");
}
