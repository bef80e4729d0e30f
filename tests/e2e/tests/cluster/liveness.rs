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

/// Longer than the timeouts of gossip and heartbeats.
const LINK_FAILURE: Duration = Duration::from_secs(3);

/// Number of connections after which load balancing has used all tasks.
const ROUNDS: usize = 3 * NODES;

/// Creates a service with one task per node, in a cluster with a long heartbeat timeout.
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

/// Waits until the last gossip message in the node's log shows these numbers of alive and dead
/// peers.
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
    // Remove colors.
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
fn responses(from: &Probe, vip: SocketAddr) -> Result<BTreeSet<String>> {
    (0..ROUNDS).map(|_| Ok(from.whoami(vip)?["host"].clone())).collect()
}

/// Waits until exactly these tasks respond. Returns the waiting time.
fn wait_answers(from: &Probe, vip: SocketAddr, by: &[&Probe]) -> Duration {
    let wanted: BTreeSet<String> = by.iter().map(|probe| probe.hostname()).collect();
    let start = Instant::now();
    wait_ok("responses of the expected tasks", || {
        let hosts = responses(from, vip)?;
        ensure!(hosts == wanted, "expected {wanted:?}, got {hosts:?}");
        Ok(())
    });
    start.elapsed()
}

/// State and message of a node.
fn status(lab: &Lab, name: &str) -> String {
    let format = "{{.Status.State}} {{.Status.Message}}";
    let inspect = ["node", "inspect", "--format", format, name];
    lab.node(0).ctl(&inspect).unwrap().trim().to_lowercase()
}

fn ids(probes: &[Probe]) -> BTreeSet<String> {
    probes.iter().map(|probe| probe.task.clone()).collect()
}

fn on(probes: &[Probe], node: usize) -> &Probe {
    probes.iter().find(|probe| probe.node == node).unwrap()
}

#[test]
fn unresponsive_node_gets_no_connections_until_it_returns() {
    let Some(mut lab) = harness::lab() else {
        return;
    };
    let probes = start(&mut lab);
    let client = on(&probes, 1);
    let web = vip(client);
    let all: Vec<&Probe> = probes.iter().collect();
    wait_answers(client, web, &all);

    // Disconnect the last node without notice.
    lab.node(0).ctl(&["update", "--replace-after", "10s"]).unwrap();
    let lost = lab.node(NODES - 1);
    let cut = Instant::now();
    lost.unplug().unwrap();
    let others: Vec<&Probe> = probes.iter().filter(|probe| probe.node != NODES - 1).collect();
    let took = wait_answers(client, web, &others);
    println!("no connections to the unresponsive node after {took:?}");

    // A link failure within the grace period causes no replacement.
    std::thread::sleep(LINK_FAILURE.saturating_sub(cut.elapsed()));
    lost.plug().unwrap();
    wait_answers(client, web, &all);
    let same = Probe::of_service(&lab, 0, "web", NODES).unwrap();
    assert_eq!(ids(&same), ids(&probes), "tasks were replaced");

    let grace = ["update", "--disconnect-grace", "2s"];
    lab.node(0).ctl(&grace).unwrap();
    lost.unplug().unwrap();
    wait_ok("the managers to mark the node as down", || {
        let status = status(&lab, lost.name());
        ensure!(status.starts_with("down"), status);
        Ok(())
    });
    let reason = status(&lab, lost.name());
    assert!(reason.contains("peers"), "reported before the heartbeats expired: {reason}");

    lost.plug().unwrap();
    let back = Probe::of_service(&lab, 0, "web", NODES).unwrap();
    let all: Vec<&Probe> = back.iter().collect();
    wait_answers(on(&back, 1), web, &all);
    wait_for_gossip(lab.node(1), NODES - 1, 0);

    // Power off: the tasks of the node are gone.
    lab.node_mut(NODES - 1).power_off();
    let others: Vec<&Probe> = back.iter().filter(|probe| probe.node != NODES - 1).collect();
    wait_answers(on(&back, 1), web, &others);
    lab.node_mut(NODES - 1).power_on().unwrap();
    lab.node(NODES - 1).start_daemon().unwrap();
    let back = Probe::of_service(&lab, 0, "web", NODES).unwrap();
    let all: Vec<&Probe> = back.iter().collect();
    wait_answers(on(&back, 1), web, &all);
}

/// Commands of `nft` that drop the incoming gossip of a node, and accept it again.
const DROP_GOSSIP: &str =
    "table inet mute { chain in { type filter hook input priority 0; udp dport 7946 drop; }; }";
const ACCEPT_GOSSIP: &str = "delete table inet mute";

fn nft(node: &Node, rules: &str) {
    let status = Command::new("ip")
        .args(["netns", "exec", node.namespace(), "nft", rules])
        .status()
        .unwrap();
    assert!(status.success(), "nft {rules}");
}

#[test]
fn node_without_gossip_keeps_its_tasks() {
    if !harness::has_package("nft", "nftables") {
        return;
    }
    let Some(mut lab) = harness::lab() else {
        return;
    };
    let probes = start(&mut lab);
    let only = "service create -d --name only --network net --constraint node.hostname==n4 web:1";
    lab.node(0).run(only);
    Probe::of_service(&lab, 0, "only", 1).unwrap();
    let client = on(&probes, 1);
    let far = on(&probes, NODES - 1);
    let web = vip(client);
    let all = probes.iter().collect::<Vec<_>>();

    // Gossip continues while the daemon is replaced.
    let last = lab.node(NODES - 1);
    for signal in [Signal::KILL, Signal::TERM] {
        last.stop_daemon(signal).unwrap();
        last.start_daemon().unwrap();
        wait_for_gossip(last, NODES - 1, 0);
        wait_answers(far, web, &all);
        let missed: Vec<String> =
            gossip_log(lab.node(1)).into_iter().filter(|line| !line.contains("lost=0")).collect();
        assert!(missed.is_empty(), "after {signal:?}: {missed:?}");
    }

    nft(lab.node(NODES - 1), DROP_GOSSIP);
    wait_for_gossip(lab.node(1), NODES - 2, 1);
    wait_for_gossip(lab.node(NODES - 1), 0, NODES - 1);
    let others: Vec<&Probe> = probes.iter().filter(|probe| probe.node != NODES - 1).collect();
    wait_answers(client, web, &others);
    // It uses its local task, and remote ones for services without a local task.
    wait_answers(far, web, &[far]);
    // The service has no other task, so this one stays in load balancing.
    let only = client.addresses_of("only").unwrap();
    responses(client, SocketAddr::new(only[0], WEB_PORT)).unwrap();
    assert!(status(&lab, "n4").starts_with("ready"), "it responds to managers");

    nft(lab.node(NODES - 1), ACCEPT_GOSSIP);
    let took = wait_answers(client, web, &all);
    println!("all nodes alive {took:?} after gossip was restored");
    wait_answers(far, web, &all);
    let tasks = Probe::of_service(&lab, 0, "web", NODES).unwrap();
    assert_eq!(ids(&tasks), ids(&probes), "a task was replaced");
}
