//! Networks of tasks: interfaces, connections and cleanup.
//!
//! `sh(id, script)` makes a task, and `output` runs one that must succeed and returns its text.

use std::io::Write as _;
use std::process::Command;
use std::sync::Arc;

use executor::{Executor as _, NodeNetworks as _};
use test_machine::{until, with_timeout};
use types::container_spec::HostAlias;
use types::endpoint_table::{EndpointTable, NetworkSettings};
use types::network::{
    DATA_PATH_PORT_DEFAULT, MANAGER_PORT_DEFAULT, Network, NetworkAttachment,
    NetworkAttachmentSpec, NetworkSpec, NetworkTarget, PublishMode, PublishedPort, Subnet, VNI_MIN,
};
use types::{Meta, NetworkId, NodeId, Task, TaskState};

use crate::machine::{Machine, advance_to, output, sh, with_spec};

/// The overlay network `web`, with IPv4 and IPv6.
fn web() -> Network {
    let subnet = |subnet: &str, gateway: &str| Subnet {
        subnet: subnet.parse().unwrap(),
        gateway: gateway.parse().unwrap(),
        vni: VNI_MIN,
    };
    Network {
        id: NetworkId::from_number(1),
        meta: Meta::default(),
        spec: NetworkSpec { name: "web".to_owned(), ipv6: true, ..NetworkSpec::default() },
        subnets: vec![subnet("10.0.1.0/24", "10.0.1.1"), subnet("fd00:1::/64", "fd00:1::1")],
    }
}

/// A node of a swarm with the network `web`, in its own network namespace.
fn machine_with_web() -> Option<Machine> {
    let mut machine = Machine::new()?;
    machine.isolate_network();
    send_networks(&machine);
    Some(machine)
}

/// Sends the daemon the address of node 3, on which the tasks of [`sh`] run.
fn send_node_address(machine: &Machine) {
    let addresses = vec!["192.0.2.1".parse().unwrap()];
    machine.networks().set_node_addresses(NodeId::from_number(3), addresses, MANAGER_PORT_DEFAULT);
}

/// Sends the daemon its addresses and the network `web`, as the managers would.
fn send_networks(machine: &Machine) {
    let settings = NetworkSettings {
        index: 1,
        data_path_port: DATA_PATH_PORT_DEFAULT,
        proxy: None,
        is_mesh: false,
        obeys_firewall: true,
        wireguard_port: None,
        protected_nodes: vec![],
        gossip_keys: vec![],
    };
    let endpoints = EndpointTable {
        settings: Some(settings),
        networks: [(web().id, Arc::new(web()))].into(),
        ..EndpointTable::default()
    };
    send_node_address(machine);
    machine.networks().set_endpoints(Arc::new(endpoints));
}

fn web_attachment(addresses: &[&str]) -> NetworkAttachment {
    NetworkAttachment {
        network: web().id,
        addresses: addresses.iter().map(|address| address.parse().unwrap()).collect(),
        aliases: vec![],
    }
}

/// Puts a task on the network `web`, with these addresses.
fn on_web(task: Task, addresses: &[&str]) -> Task {
    let mut task = with_spec(task, |spec| {
        let target = NetworkTarget::Id(web().id);
        spec.networks = vec![NetworkAttachmentSpec { target, ..Default::default() }];
    });
    task.attachments = vec![web_attachment(addresses)];
    task
}

/// Interfaces that the daemon has created, whose names start with `sw-`.
fn links(machine: &Machine) -> Vec<String> {
    let output = machine.in_network(|| Command::new("ip").args(["-o", "link"]).output());
    let text = String::from_utf8(output.unwrap().stdout).unwrap();
    // A line looks like `2: sw-in: <BROADCAST> mtu 1500`.
    let names = text.lines().filter_map(|line| line.split(": ").nth(1));
    names.filter(|name| name.starts_with("sw-")).map(str::to_owned).collect()
}

#[tokio::test]
async fn restarted_daemon_keeps_networks_until_update() {
    let Some(mut machine) = Machine::new() else { return };
    machine.isolate_network();
    // A leftover of a previous daemon that is no longer needed.
    let add = ["link", "add", "sw-in", "type", "bridge"];
    let added = machine.in_network(move || Command::new("ip").args(add).status());
    assert!(added.unwrap().success());
    send_node_address(&machine);
    // This is the cleanup of a starting daemon that knows no tasks.
    with_timeout(machine.executor().retain(&[].into())).await.unwrap();
    assert_eq!(links(&machine), ["sw-in"]);
    // Only the first endpoint table from the managers shows that no network needs the bridge.
    machine.networks().set_endpoints(Arc::default());
    until("unused links to be removed", async || links(&machine).is_empty()).await;
}

#[tokio::test]
async fn task_has_addresses_and_dns() {
    let Some(machine) = machine_with_web() else { return };
    let checks = [
        ("ip -o addr | grep eth0 | grep -c -e 10.0.1.5/24 -e fd00:1::5/64", "2"),
        ("grep me /etc/hosts", "10.9.9.9\tnot-me\n10.0.1.5\tm1-me\nfd00:1::5\tm1-me"),
        (
            "cat /etc/resolv.conf",
            "nameserver 127.0.0.11\nsearch corp.example\noptions timeout:1 ndots:0",
        ),
        ("ip route | grep -c default", "1"),
    ];
    let script = checks.map(|(command, _)| command).join("\n");
    let task = with_spec(on_web(sh(1, &script), &["10.0.1.5/24", "fd00:1::5/64"]), |spec| {
        let container = &mut spec.container;
        container.hostname = "{{.Node.Hostname}}-me".to_owned();
        container.dns.search = vec!["corp.example".to_owned()];
        container.dns.options = vec!["timeout:1".to_owned()];
        container.hosts =
            vec![HostAlias { address: "10.9.9.9".parse().unwrap(), name: "not-me".to_owned() }];
    });
    assert_eq!(output(&machine, task).await, checks.map(|(_, printed)| printed).join("\n"));
    assert_eq!(links(&machine), Vec::<String>::new(), "the ended task leaves no links");
}

#[tokio::test]
async fn task_reaches_its_node_by_name() {
    let Some(machine) = machine_with_web() else { return };
    let listener = machine.in_network(|| std::net::TcpListener::bind("0.0.0.0:0")).unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for client in listener.incoming() {
            // After an error, the output of the task fails the test.
            drop(client.and_then(|mut client| client.write_all(b"the node")));
        }
    });
    let script = format!("nc host.docker.internal {port}");
    let task = with_spec(on_web(sh(1, &script), &["10.0.1.5/24"]), |spec| {
        let host = "host-gateway host.docker.internal".to_owned();
        spec.container.hosts = vec![host.try_into().unwrap()];
    });
    assert_eq!(output(&machine, task).await, "the node");
}

#[tokio::test]
async fn task_without_network_is_on_the_default_bridge() {
    let Some(machine) = machine_with_web() else { return };
    // It has one address in 172.*, one default route, and none of the node's loopback nameservers.
    let script = "ip -o -4 addr show eth0 | grep -c 172.; ip route | grep -c default
        grep nameserver.127. /etc/resolv.conf | grep -vc 127.0.0.11 || true";
    for (number, networks) in [(1, &[][..]), (2, &["bridge"])] {
        let task = with_spec(sh(number, script), |spec| {
            let network = |target: &&str| NetworkAttachmentSpec {
                target: (*target).into(),
                ..Default::default()
            };
            spec.networks = networks.iter().map(network).collect();
        });
        assert_eq!(output(&machine, task).await, "1\n1\n0", "{networks:?}");
    }
}

#[tokio::test]
async fn running_task_stays_on_the_default_bridge_when_it_joins_a_network() {
    let Some(machine) = machine_with_web() else { return };
    let script = "until ip addr show eth1 2>/dev/null | grep 10.0.1.7; do :; done
        ip -o -4 addr show eth0 | grep -c 172.";
    let mut task = with_spec(sh(1, script), |spec| spec.networks = vec![]);
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Running).await;
    task.attachments = vec![web_attachment(&["10.0.1.7/24", "fd00:1::7/64"])];
    with_timeout(controller.update(Arc::new(task.clone()))).await.unwrap();
    advance_to(&*controller, &mut task, TaskState::Complete).await;
    assert_eq!(task.status.state, TaskState::Complete, "{:?}", task.status);
    with_timeout(controller.remove()).await.unwrap();
}

#[tokio::test]
async fn tasks_reach_each_other_after_a_daemon_restart() {
    let Some(mut machine) = machine_with_web() else { return };
    let mut server = on_web(sh(1, "echo hello | nc -l -p 80"), &["10.0.1.5/24", "fd00:1::5/64"]);
    let controller = machine.controller(&server);
    advance_to(&*controller, &mut server, TaskState::Running).await;
    // The controller keeps the first daemon's networks alive, which would remove new interfaces.
    drop(controller);
    machine.reopen();
    send_networks(&machine);
    let client = on_web(
        sh(2, "until nc -w 1 10.0.1.5 80; do sleep 0.1; done"),
        &["10.0.1.6/24", "fd00:1::6/64"],
    );
    assert_eq!(output(&machine, client).await, "hello");
    // A task that ends is disconnected from its networks immediately.
    let controller = machine.controller(&server);
    advance_to(&*controller, &mut server, TaskState::Complete).await;
    until("removal of all links", async || links(&machine).is_empty()).await;
    with_timeout(controller.remove()).await.unwrap();
}

#[tokio::test]
async fn task_waits_for_unknown_network() {
    let Some(machine) = machine_with_web() else { return };
    let mut task = on_web(sh(1, "true"), &["10.0.1.5/24"]);
    let unknown_network = NetworkId::from_number(9);
    task.attachments[0].network = unknown_network;
    Arc::make_mut(&mut task.spec).networks[0].target = NetworkTarget::Id(unknown_network);
    let controller = machine.controller(&task);
    let error = with_timeout(controller.prepare()).await.unwrap_err();
    assert!(matches!(error, executor::Error::Temporary(_)), "{error}");
    assert!(error.to_string().contains("is not known to this node yet"), "{error}");
    with_timeout(controller.remove()).await.unwrap();
}

#[tokio::test]
async fn host_port_of_another_task_or_program_is_refused() {
    let Some(machine) = machine_with_web() else { return };
    let publish = |mut task: Task| {
        task.host_ports = vec![PublishedPort {
            target_port: 80,
            published_port: 8080,
            mode: PublishMode::Host,
            ..PublishedPort::default()
        }];
        task
    };
    let mut first = publish(on_web(sh(1, "echo hello | nc -l -p 80"), &["10.0.1.5/24"]));
    let controller = machine.controller(&first);
    advance_to(&*controller, &mut first, TaskState::Running).await;
    let second = publish(on_web(sh(2, "true"), &["10.0.1.6/24"]));
    let second_controller = machine.controller(&second);
    let error = with_timeout(second_controller.prepare()).await.unwrap_err();
    let expected = format!("8080/tcp of this node is in use by container {}", first.name());
    assert!(error.to_string().contains(&expected), "{error}");
    with_timeout(controller.remove()).await.unwrap();
    // A port that a program on the node uses is rejected with the program's name.
    let listener = machine.in_network(|| std::net::TcpListener::bind("0.0.0.0:8080").unwrap());
    let error = with_timeout(second_controller.prepare()).await.unwrap_err();
    assert!(matches!(error, executor::Error::Fatal(_)), "{error}");
    let program = format!("(pid {}): publish another port", std::process::id());
    assert!(error.to_string().contains(&program), "{error}");
    drop(listener);
    // The port can stay busy: a child that another test forks keeps the socket until `exec`.
    until("port 8080", async || second_controller.prepare().await.is_ok()).await;
    with_timeout(second_controller.remove()).await.unwrap();
}

#[tokio::test]
async fn allocated_host_port_is_reported() {
    let Some(machine) = machine_with_web() else { return };
    let mut task = on_web(sh(1, "nc -l -p 80"), &["10.0.1.5/24"]);
    task.host_ports = vec![PublishedPort {
        target_port: 80,
        mode: PublishMode::Host,
        ..PublishedPort::default()
    }];
    // The test occupies the first ephemeral port, so the node must allocate the next one.
    let first_ephemeral = 32_768;
    let listener = machine
        .in_network(move || std::net::TcpListener::bind(("0.0.0.0", first_ephemeral)))
        .unwrap();
    let controller = machine.controller(&task);
    advance_to(&*controller, &mut task, TaskState::Running).await;
    let [port] = &controller.status().unwrap().ports[..] else { panic!("one port was requested") };
    assert_eq!((port.target_port, port.published_port), (80, first_ephemeral + 1));
    drop(listener);
    with_timeout(controller.remove()).await.unwrap();
}
