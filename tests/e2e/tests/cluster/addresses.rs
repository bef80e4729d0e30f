//! A manager has a list of addresses: nodes try all of them, and commands repair them.

use std::net::{IpAddr, TcpStream};

use anyhow::ensure;
use harness::{Lab, Node, Signal, cases, wait_ok, wait_until};

const MANAGER_PORT: u16 = 2377;
/// An address of the nodes' network that no machine has.
const NEW_ADDRESS: &str = "10.0.0.101";

/// The stored addresses of a node and of its managers.
fn settings(node: &Node) -> String {
    std::fs::read_to_string(node.state_dir().join("swarm.json")).unwrap()
}

fn wait_until_stored(node: &Node, address: IpAddr) {
    let expected = std::net::SocketAddr::new(address, MANAGER_PORT).to_string();
    wait_ok("a node to store an address", || {
        let stored = settings(node);
        ensure!(stored.contains(&expected), "{} lacks {expected}: {stored}", node.name());
        Ok(())
    });
}

/// Drops the packets from the network that match a condition of nftables.
fn drop_incoming(node: &Node, condition: &str) {
    let script = format!(
        "add table inet test; add chain inet test incoming {{ type filter hook input priority 0; }}; \
         add rule inet test incoming iifname eth0 {condition} drop"
    );
    node.net().run("nft", &script).unwrap();
}

fn block_advertised_address(manager: &Node) {
    drop_incoming(manager, &format!("ip daddr {} tcp dport {MANAGER_PORT}", manager.address()));
}

fn create_web(manager: &Node) {
    let flags = "--constraint node.role==worker --update-monitor 0s";
    manager.run(&format!("service create --name web {flags} web:1"));
}

/// Proves that the only worker has a session. Its status does not, because a new leader first
/// assumes that all nodes are ready.
fn scale_web(manager: &Node, worker: &Node, replicas: usize) {
    wait_ok("a leader", || manager.try_run(&format!("service scale -d web={replicas}")));
    wait_until("another container", || Ok(worker.container_pids()?.len() == replicas));
}

#[test]
fn node_with_only_ipv6_joins_a_manager_with_both_families() {
    let Some(mut lab) = harness::lab() else { return };
    for _ in 0..2 {
        lab.add_node().unwrap();
    }
    let manager = lab.node(0);
    let worker = lab.node(1);
    worker.net().ip("-4 addr flush dev eth0").unwrap();
    manager.start_daemon().unwrap();
    worker.start_daemon().unwrap();
    manager.run("init");
    let both = format!("{}:2377\n[{}]:2377\n", manager.address(), manager.address_v6());
    assert_eq!(manager.run("swarm advertise"), both);

    let token = manager.run("join-token -q worker");
    worker.run(&format!("join --token {token} {}", manager.address_v6()));
    lab.load_example("1").unwrap();
    create_web(manager);

    // By now, the address of the join is only stored as another address of the manager.
    worker.stop_daemon(Signal::TERM).unwrap();
    worker.start_daemon().unwrap();
    scale_web(manager, worker, 2);
}

#[test]
fn nodes_use_another_address_if_the_advertised_one_is_blocked() {
    if !harness::has_package("nft", "nftables") {
        return;
    }
    let Some(lab) = harness::swarm(3, 1) else { return };
    let managers = &lab.nodes()[..3];
    let worker = lab.node(3);
    create_web(lab.node(0));
    for manager in managers {
        manager.run("swarm advertise --all");
    }
    for manager in managers {
        lab.nodes().iter().for_each(|node| wait_until_stored(node, manager.address_v6()));
    }
    let expect_complete_swarm = |replicas: usize| {
        for manager in managers {
            let write = format!("node update --label-add replicas={replicas} self");
            wait_ok("a manager to reach the leader", || manager.try_run(&write));
        }
        scale_web(lab.node(0), worker, replicas);
    };

    managers.iter().for_each(block_advertised_address);
    expect_complete_swarm(2);

    // Without a leader, the nodes only have the lists that they have stored.
    for node in lab.nodes() {
        node.stop_daemon(Signal::KILL).unwrap();
    }
    for node in lab.nodes() {
        node.start_daemon().unwrap();
    }
    expect_complete_swarm(3);
}

#[test]
fn nodes_keep_the_address_of_a_manager_until_another_one_has_worked() {
    if !harness::has_package("nft", "nftables") {
        return;
    }
    let Some(lab) = harness::swarm(1, 2) else { return };
    let manager = lab.node(0);
    let old = manager.address();
    let restart_all = || {
        for node in lab.nodes() {
            node.stop_daemon(Signal::KILL).unwrap();
        }
        for node in lab.nodes() {
            node.launch_daemon().unwrap();
        }
    };
    manager.run(&format!("swarm advertise {NEW_ADDRESS}"));
    for node in lab.nodes() {
        wait_until_stored(node, NEW_ADDRESS.parse().unwrap());
    }
    restart_all();

    // The second manager needs the old address for its certificate, and then for Raft.
    wait_ok("a leader", || manager.try_run("node promote n2"));
    manager.wait_output("node ls --format {{.ManagerStatus}}", "Reachable");
    restart_all();
    wait_ok("a quorum", || lab.node(1).try_run("node update --label-add restarted=yes self"));
    create_web(manager);

    // With a single manager again, the worker has to connect to that one.
    manager.run("node demote n2");
    wait_until("the demotion", || {
        Ok(manager.try_run("node ls --format {{.ManagerStatus}}")?.trim() == "Leader")
    });
    manager.net().ip(&format!("addr add {NEW_ADDRESS}/24 dev eth0")).unwrap();
    // The worker tries both addresses, and would rightly keep the old one if that answered first.
    drop_incoming(manager, &format!("ip daddr {old} tcp dport {MANAGER_PORT}"));
    restart_all();
    wait_until("the worker to forget the old address", || {
        Ok(!settings(lab.node(2)).contains(&format!("{old}:{MANAGER_PORT}")))
    });
}

#[test]
fn addresses_of_the_only_manager_can_be_changed() {
    if !harness::has_package("nft", "nftables") {
        return;
    }
    let Some(lab) = harness::swarm(1, 1) else { return };
    cases!(
        &lab,
        [
            invalid_input_changes_nothing,
            lost_worker_reconnects_with_its_containers,
            given_address_is_the_only_one_until_all_are_listed,
        ]
    );
}

fn invalid_input_changes_nothing(lab: &Lab) {
    let manager = lab.node(0);
    let worker = lab.node(1);
    let before = [settings(manager), settings(worker)];
    let own = manager.address();
    for (addresses, problem) in [
        ("nowhere".to_owned(), "nowhere"),
        ("0.0.0.0".to_owned(), "other nodes cannot reach"),
        (format!("{own} 224.0.0.1"), "other nodes cannot reach"),
        (format!("--all {own}:0"), "other nodes cannot reach"),
        ("lo".to_owned(), "invalid advertise address"),
        (format!("{own} ").repeat(9), "too many"),
    ] {
        manager.refuses(&format!("swarm advertise {addresses}"), problem);
    }
    for (arguments, problem) in [
        ("0.0.0.0".to_owned(), "use an address that other nodes can reach"),
        ("10.0.0.256".to_owned(), "10.0.0.256"),
        (worker.address().to_string(), "no manager of this swarm responds"),
        (format!("--token secret {own}"), "--token"),
    ] {
        worker.refuses(&format!("join --reconnect {arguments}"), problem);
    }
    assert_eq!([settings(manager), settings(worker)], before);
    assert_eq!(manager.run("swarm advertise"), format!("{own}:2377\n"));
}

fn lost_worker_reconnects_with_its_containers(lab: &Lab) {
    let manager = lab.node(0);
    let worker = lab.node(1);
    manager.run("update --disconnect-grace 10m");
    create_web(manager);
    let pids = worker.container_pids().unwrap();
    let nodes = manager.run("node ls -q");

    // The manager could otherwise announce its new address to the worker.
    drop_incoming(worker, "meta l4proto udp");
    drop_incoming(worker, &format!("tcp sport != {MANAGER_PORT}"));
    drop_incoming(manager, &format!("ip daddr {} tcp flags syn", manager.address()));
    manager.net().ip(&format!("addr add {NEW_ADDRESS}/24 dev eth0")).unwrap();
    let list = manager.run(&format!("swarm advertise {NEW_ADDRESS}"));
    assert_eq!(list, format!("{NEW_ADDRESS}:2377\n"));
    assert!(!settings(worker).contains(NEW_ADDRESS));

    let output = worker.run(&format!("join --reconnect {NEW_ADDRESS}"));
    assert_eq!(output, "This node is connected to its swarm.\n");
    worker.net().run("nft", "delete table inet test").unwrap();
    scale_web(manager, worker, 2);
    assert!(worker.container_pids().unwrap().contains(&pids[0]));
    assert_eq!(manager.run("node ls -q"), nodes);
}

fn given_address_is_the_only_one_until_all_are_listed(lab: &Lab) {
    let manager = lab.node(0);
    let ipv6 = manager.address_v6();
    let connect = || lab.outside(|| Ok(TcpStream::connect((ipv6, MANAGER_PORT))?));
    let given = manager.run("swarm advertise");
    assert_eq!(given.lines().count(), 1);
    assert!(connect().is_err());

    // If each restart doubled the pause before the next, the last ones would exceed the time limit.
    for _ in 0..10 {
        manager.run(&format!("swarm advertise {}", given.trim()));
    }
    let list = manager.run("swarm advertise --all");
    assert!(list.starts_with(&given) && list.ends_with(&format!("[{ipv6}]:2377\n")), "{list}");
    connect().unwrap();
    wait_until_stored(lab.node(1), ipv6);
}
