//! Nodes with two networks: containers use that of `--data-path-addr`, and outsiders get no route.

use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::image::WEB_PORT;
use harness::lab::NO_ENCRYPTION;
use harness::{HostOptions, Lab, Node, Probe, Signal, wait_ok, wait_until};

/// Timeout after which a destination counts as unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

const MANAGER_PORT: u16 = 2377;
/// The published port of the service, and that of the listener on the private network.
const PORT: u16 = 8099;

#[track_caller]
fn ip(node: &Node, args: &[&str]) -> String {
    harness::run(Command::new("ip").args(["-n", node.namespace()]).args(args)).unwrap()
}

/// Adds a second network between two nodes, with IPv4 and IPv6.
fn add_data_network(lab: &Lab) {
    let manager = lab.node(0);
    let worker = lab.node(1);
    let netns = worker.namespace();
    ip(manager, &["link", "add", "data0", "type", "veth", "peer", "data0", "netns", netns]);
    for (number, node) in [(1, manager), (2, worker)] {
        let addresses = [format!("10.88.0.{number}/24"), format!("fd88::{number}/64")];
        for address in &addresses {
            ip(node, &["addr", "add", address, "dev", "data0", "nodad"]);
        }
        ip(node, &["link", "set", "data0", "up"]);
    }
}

/// Asserts that the daemon refuses the data path `address` (exit code 1), and names `reason`.
fn assert_address_refused(node: &Node, command: &str, address: &str, reason: &str) {
    let refusal = node.refuses(&format!("{command} --data-path-addr {address}"), reason);
    assert_eq!(refusal.code, 1, "{address}: {refusal:?}");
    assert!(refusal.errors.contains("data path address"), "{address}: {refusal:?}");
}

/// After invalid attempts, the manager selects its data path by name, and the worker by address.
fn form_with_data_path(lab: &Lab, encryption: &str) {
    let manager = lab.node(0);
    let worker = lab.node(1);
    let init = format!("init --advertise-addr {}", manager.address());
    assert_address_refused(manager, &init, "data9", "neither an IP address nor an interface");
    assert_address_refused(manager, &init, "data0:4789", "has a port");
    // The error for an address of another machine lists those of this one.
    assert_address_refused(manager, &init, "10.88.0.7", "10.88.0.1, ");
    assert_address_refused(manager, &init, "fd88::7", "fd88::1");
    manager.run(&format!("{init} --data-path-addr data0 {encryption}"));
    let token = manager.run("join-token -q worker");
    let join = format!("join --token {} {}", token.trim(), manager.address());
    assert_address_refused(worker, &join, "0.0.0.0", "other nodes cannot reach it");
    worker.run(&format!("{join} --data-path-addr 10.88.0.2"));
}

fn data_path_of(lab: &Lab, name: &str) -> String {
    let inspect = ["node", "inspect", "--format", "{{json .Description.DataPathAddrs}}", name];
    lab.node(0).ctl(&inspect).unwrap().trim().to_owned()
}

/// Fetches the service's page from outside, through the manager, which has no task.
fn fetch_through_manager(lab: &Lab) -> Result<String> {
    lab.fetch(lab.node(0).address(), PORT, "/")
}

#[test]
fn container_traffic_uses_the_data_path_address() {
    check_data_path("--encrypt-all");
}

#[test]
fn plain_traffic_uses_the_data_path_address() {
    check_data_path(NO_ENCRYPTION);
}

/// `encryption` is the option of `init` that selects it.
fn check_data_path(encryption: &str) {
    let Some(mut lab) = harness::lab() else { return };
    for _ in 0..2 {
        let index = lab.add_node().unwrap();
        lab.node(index).start_daemon().unwrap();
    }
    add_data_network(&lab);
    form_with_data_path(&lab, encryption);
    lab.load_example("1").unwrap();
    lab.wait_nodes_ready(2);
    let flags = format!("--constraint node.hostname==n2 --publish {PORT}:{WEB_PORT}");
    lab.node(0).run(&format!("service create -d --name web {flags} web:1"));
    lab.wait_running("web", 1);

    assert_eq!(data_path_of(&lab, "n1"), r#"["10.88.0.1","fd88::1"]"#);
    assert_eq!(data_path_of(&lab, "n2"), r#"["10.88.0.2"]"#);
    let page = wait_ok("a page", || fetch_through_manager(&lab));
    assert!(page.contains("version 1"), "{page}");
    // Every VXLAN device sends from the data path address.
    for (number, node) in [(1, lab.node(0)), (2, lab.node(1))] {
        let tunnels = ip(node, &["-d", "link", "show", "type", "vxlan"]);
        let expected_source = format!("local 10.88.0.{number} ");
        let source_count = tunnels.matches(" local ").count();
        assert_eq!(source_count > 0, encryption == NO_ENCRYPTION, "{tunnels}");
        assert_eq!(tunnels.matches(&expected_source).count(), source_count, "{tunnels}");
    }

    // Without the data path the service is unreachable, but the nodes stay ready.
    ip(lab.node(0), &["link", "set", "data0", "down"]);
    wait_until("the page to be unreachable", || Ok(fetch_through_manager(&lab).is_err()));
    let nodes = lab.node(0).run("node ls");
    assert_eq!(nodes.matches("Ready").count(), 2, "{nodes}");
    ip(lab.node(0), &["link", "set", "data0", "up"]);
    wait_ok("the page to be available again", || fetch_through_manager(&lab));

    // The setting survives a restart of the daemon.
    lab.node(1).stop_daemon(Signal::TERM).unwrap();
    lab.node(1).start_daemon().unwrap();
    lab.wait_nodes_ready(2);
    wait_ok("the page to be available again", || fetch_through_manager(&lab));
    assert_eq!(data_path_of(&lab, "n2"), r#"["10.88.0.2"]"#);
}

/// On a node with two networks and an IPv6 router, containers use both networks, outsiders cannot
/// reach one network from the other through the node, and only the router changes its routes.
#[test]
fn nodes_do_not_route_and_ignore_router_advertisements() {
    let host =
        HostOptions { ipv6_autoconf: true, second_interface: true, ..HostOptions::default() };
    let Some(mut lab) = harness::lab_on(host, &[]) else { return };
    lab.form_swarm(1, 0).unwrap();
    lab.wait_nodes_ready(1);
    lab.load_example("1").unwrap();
    let node = lab.node(0);
    node.run("network create -d overlay --subnet 10.50.0.0/24 --subnet fd50::/64 --ipv6 front");
    node.run(&format!("service create --name web --network front -p {PORT}:{WEB_PORT} web:1"));
    let task = &Probe::of_service(&lab, 0, "web", 1).unwrap()[0];

    // A host on the node's second, private network is reachable for tasks, but not for outsiders.
    let _listener = lab.in_private(|| Ok(TcpListener::bind(("::", PORT))?)).unwrap();
    for address in lab.private_addresses() {
        let to = SocketAddr::new(address, PORT);
        task.connect(to).unwrap();
        let from_outside = lab.outside(|| Ok(TcpStream::connect_timeout(&to, CONNECT_TIMEOUT)?));
        assert!(from_outside.is_err(), "{to} through the node");
    }
    let manager_addr = SocketAddr::new(node.address(), MANAGER_PORT);
    lab.outside(|| Ok(TcpStream::connect(manager_addr)?)).unwrap();
    assert!(task.connect(manager_addr).is_err(), "a task cannot reach the manager's port");

    // Router advertisements from a task must not add a route through a device `sw-*` of the swarm.
    let prefix = "fd66::".parse().unwrap();
    for (interface, address, _prefix_length) in task.addresses().unwrap() {
        if address.is_ipv6() {
            let send = || harness::ipv6::send_router_advertisement(&interface, prefix);
            task.within(send).unwrap();
        }
    }
    wait_ok("the default route from the real router", || {
        let routes = ip(node, &["-6", "route", "show", "default"]);
        assert!(!routes.contains("sw-"), "{routes}");
        ensure!(routes.contains("dev eth0 proto ra"), routes);
        Ok(())
    });
}
