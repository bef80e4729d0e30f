//! The routing mesh: every node serves the published ports, and tasks see the client's address.
//!
//! The nodes 0, 1 and 2 are named `n1`, `n2` and `n3`. The `host` in a response names its task.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::calls::{self, Caller};
use harness::demo::{MANAGERS, WORKERS};
use harness::{Lab, Node, skip, wait_ok, wait_until};

const NODES: usize = MANAGERS + WORKERS;
const REPLICAS: usize = 5;
/// The port on which tasks listen. The service `web` is also published there.
const PORT: u16 = 8080;
/// Enough requests for load balancing to use all replicas.
const CALLS_FOR_ALL_TASKS: usize = 2 * REPLICAS;
/// Requests of one client to one address of a node.
const CALLS: usize = 40;

/// Creates a service whose tasks report their name as `NODE/TASK`, and waits for them to run.
fn create(lab: &Lab, name: &str, expected_tasks: usize, flags: &str) {
    let line = format!(
        "service create -d --name {name} --env NAME={{{{.Node.Hostname}}}}/{{{{.Task.ID}}}} \
         {flags} web:1"
    );
    lab.node(0).run(&line);
    lab.wait_running(name, expected_tasks);
}

fn remove(lab: &Lab, names: &[&str]) {
    lab.node(0).run(&format!("service rm {}", names.join(" ")));
}

/// IPv4 and IPv6 address of a node.
fn node_addresses(node: &Node) -> [IpAddr; 2] {
    [node.address(), node.address_v6()]
}

fn loopback(port: u16) -> SocketAddr {
    SocketAddr::new([127, 0, 0, 1].into(), port)
}

fn wait_closed(lab: &Lab, at: SocketAddr) {
    wait_until("the port to be closed", || lab.outside(|| calls::is_refused(at)));
}

/// Waits until exactly `tasks` different tasks respond at an address, to four requests for each.
#[track_caller]
fn wait_responding(lab: &Lab, at: SocketAddr, tasks: usize) {
    wait_ok(&format!("{tasks} tasks to respond at {at}"), || {
        let responses: Vec<Caller> =
            lab.outside(|| (0..tasks * 4).map(|_| calls::whoami(at)).collect())?;
        let hosts: BTreeSet<_> = responses.iter().map(|whoami| &whoami.host).collect();
        ensure!(hosts.len() == tasks, "{hosts:?}");
        Ok(())
    });
}

/// Requests `/whoami` over TCP, UDP or SCTP. The response names the task and the client it saw.
type Call = fn(SocketAddr) -> Result<Caller>;

/// Sends requests to both addresses of every node, and checks that tasks see the client's address
/// and receive similar shares.
fn check_calls_from_outside(lab: &Lab, call: Call) {
    let clients = lab.outside_addresses();
    for node in lab.nodes() {
        for (address, client) in node_addresses(node).into_iter().zip(clients) {
            let at = SocketAddr::new(address, PORT);
            let responses = lab
                .outside(|| (0..CALLS).map(|_| call(at)).collect::<Result<Vec<_>>>())
                .with_context(|| format!("calling {at}"))
                .unwrap();
            let mut per_task: BTreeMap<String, usize> = BTreeMap::new();
            for whoami in responses {
                assert_eq!(whoami.client, client, "{} called at {at}", whoami.host);
                *per_task.entry(whoami.host).or_default() += 1;
            }
            // Round robin per node; the limits are half and twice the share.
            let share = CALLS / REPLICAS;
            let is_fair = per_task.len() == REPLICAS
                && per_task.values().all(|count| (share / 2..=share * 2).contains(count));
            assert!(is_fair, "at {at}: {per_task:?}");
        }
    }
}

#[test]
fn published_ports_work_on_every_node_and_keep_client_addresses() {
    let Some(lab) = harness::swarm(MANAGERS, WORKERS) else { return };
    // The last node has no task.
    let idle = lab.node(NODES - 1).name();
    let ports = "--publish 8080:8080 --publish 8080:8080/udp --publish 8080:8080/sctp";
    let flags = format!("--replicas {REPLICAS} --constraint node.hostname!={idle} {ports}");
    create(&lab, "web", REPLICAS, &flags);
    for node in lab.nodes() {
        for address in node_addresses(node) {
            wait_responding(&lab, SocketAddr::new(address, PORT), REPLICAS);
        }
    }
    check_calls_from_outside(&lab, calls::whoami);
    check_calls_from_outside(&lab, calls::whoami_by_udp);
    if calls::has_sctp() {
        check_calls_from_outside(&lab, calls::whoami_by_sctp);
    } else {
        skip("this kernel does not have SCTP");
    }
    check_calls_from_nodes(&lab);
    check_calls_from_other_network(&lab);
    remove(&lab, &["web"]);
    wait_closed(&lab, at_v4(&lab, 0, PORT));
}

/// A node connects to its own published ports and to those of other nodes.
fn check_calls_from_nodes(lab: &Lab) {
    for node in lab.nodes() {
        let at = loopback(PORT);
        let mut hosts = BTreeSet::new();
        for _ in 0..CALLS_FOR_ALL_TASKS {
            let whoami = node
                .inside(|| calls::whoami(at))
                .with_context(|| format!("{} calling {at}", node.name()));
            hosts.insert(whoami.unwrap().host);
        }
        assert_eq!(hosts.len(), REPLICAS, "{} at {at}", node.name());
        // The port is closed on ::1, so a program that tries it first quickly falls back to IPv4.
        let at = SocketAddr::new(std::net::Ipv6Addr::LOCALHOST.into(), PORT);
        assert!(node.inside(|| calls::is_refused(at)).unwrap());
        for other in lab.nodes() {
            for (address, own) in node_addresses(other).into_iter().zip(node_addresses(node)) {
                let at = SocketAddr::new(address, PORT);
                let whoami = node
                    .inside(|| calls::whoami(at))
                    .with_context(|| format!("{} calling {at}", node.name()));
                assert_eq!(whoami.unwrap().client, own, "{} at {at}", node.name());
            }
        }
    }
}

/// A container on another network connects to published ports of all nodes.
fn check_calls_from_other_network(lab: &Lab) {
    lab.node(0).run("network create -d overlay --ipv6 apart");
    let node = lab.node(1);
    let flags = format!("--network apart --constraint node.hostname=={}", node.name());
    let pid = create_on(lab, node, "caller", &flags);
    for other in lab.nodes() {
        for address in node_addresses(other) {
            let at = SocketAddr::new(address, PORT);
            let mut hosts = BTreeSet::new();
            for _ in 0..CALLS_FOR_ALL_TASKS {
                let whoami = node.inside_of(pid, || calls::whoami(at));
                hosts.insert(whoami.with_context(|| at.to_string()).unwrap().host);
            }
            assert_eq!(hosts.len(), REPLICAS, "at {at}");
        }
    }
    remove(lab, &["caller"]);
}

/// Creates a service with one task, which `flags` place on `node`, and returns the task's PID.
fn create_on(lab: &Lab, node: &Node, name: &str, flags: &str) -> u32 {
    // The program of all tasks is called `web`.
    let before = node.pids_of("web").unwrap();
    create(lab, name, 1, flags);
    node.pids_of("web").unwrap().into_iter().find(|pid| !before.contains(pid)).unwrap()
}

#[test]
fn published_ports_respect_their_options() {
    let Some(lab) = harness::swarm(1, 2) else { return };
    check_port_range_and_conflicts(&lab);
    check_addresses_and_interfaces(&lab);
    check_host_mode_ports(&lab);
    check_prefer_local_and_source_affinity(&lab);
}

/// The port at the IPv4 address of the node with this index.
fn at_v4(lab: &Lab, node: usize, port: u16) -> SocketAddr {
    SocketAddr::new(lab.node(node).address(), port)
}

fn at_v6(lab: &Lab, node: usize, port: u16) -> SocketAddr {
    SocketAddr::new(lab.node(node).address_v6(), port)
}

/// Expects a command to fail with these words in its message.
#[track_caller]
fn assert_refused(node: &Node, line: &str, expected: &[&str]) {
    let errors = node.refuses(line, expected[0]).errors;
    assert!(expected.iter().all(|word| errors.contains(word)), "{line}: {expected:?}: {errors}");
}

fn check_port_range_and_conflicts(lab: &Lab) {
    create(lab, "range", 1, "--publish 8100-8101:8080-8081");
    wait_responding(lab, at_v4(lab, 2, 8100), 1);
    // No program listens on the second port of the task.
    assert!(lab.outside(|| calls::is_refused(at_v4(lab, 2, 8101))).unwrap());
    let node = lab.node(0);
    let taken = ["8101/tcp", "service range"];
    assert_refused(node, "service create -d --publish 8101:80 web:1", &taken);
    let in_host_mode = "service create -d --publish mode=host,published=8101,target=80 web:1";
    assert_refused(node, in_host_mode, &taken);
    for (port, protocol, purpose) in
        [(2377, "tcp", "managers"), (7946, "udp", "gossip"), (4789, "udp", "overlay networks")]
    {
        let line = format!("service create -d --publish {port}:80/{protocol} web:1");
        assert_refused(node, &line, &["reserved for", purpose]);
    }
    remove(lab, &["range"]);
}

fn check_addresses_and_interfaces(lab: &Lab) {
    let address = lab.node(0).address();
    let bound = format!("--publish published=8110,target=8080,host-ip={address}");
    create(lab, "bound", 1, &bound);
    let publish_on = |interface: &str, port: u16| {
        format!("--publish published={port},target=8080,interface={interface}")
    };
    create(lab, "limited", 1, &publish_on("eth0", 8111));
    // No node has an interface `eth7`.
    create(lab, "elsewhere", 1, &publish_on("eth7", 8112));
    create(lab, "local", 1, "--publish 127.0.0.1:8113:8080");
    wait_responding(lab, at_v4(lab, 0, 8110), 1);
    for node in 0..3 {
        wait_responding(lab, at_v4(lab, node, 8111), 1);
        wait_responding(lab, at_v6(lab, node, 8111), 1);
    }
    let closed = [
        at_v4(lab, 1, 8110),
        at_v6(lab, 0, 8110),
        at_v4(lab, 0, 8112),
        at_v6(lab, 1, 8112),
        at_v4(lab, 0, 8113),
        at_v6(lab, 1, 8113),
    ];
    for at in closed {
        assert!(lab.outside(|| calls::is_refused(at)).unwrap(), "{at}");
    }
    // Ports that are bound to an address or an interface are closed on the loopback address.
    for port in [8110, 8111] {
        let is_closed = lab.node(0).inside(|| calls::is_refused(loopback(port)));
        assert!(is_closed.unwrap(), "{port}");
    }
    for node in 0..3 {
        wait_ok("the port on the loopback address of each node", || {
            lab.node(node).inside(|| calls::whoami(loopback(8113)))
        });
    }
    let whoami = lab.node(2).inside(|| calls::whoami(at_v4(lab, 0, 8110))).unwrap();
    assert_eq!(whoami.client, lab.node(2).address());
    remove(lab, &["bound", "limited", "elsewhere", "local"]);
}

/// `mode=host`: ports on the nodes of the tasks.
fn check_host_mode_ports(lab: &Lab) {
    let flags = "--mode global --constraint node.hostname!=n1 --publish mode=host,published=8120,\
                 target=8080 --publish mode=host,published=8120,target=8080,protocol=udp";
    create(lab, "hosted", 2, flags);
    let [client, client_v6] = lab.outside_addresses();
    for node in [1, 2] {
        let name = lab.node(node).name().to_owned();
        wait_responding(lab, at_v4(lab, node, 8120), 1);
        for (at, client) in [(at_v4(lab, node, 8120), client), (at_v6(lab, node, 8120), client_v6)]
        {
            for call in [calls::whoami as Call, calls::whoami_by_udp] {
                let whoami = lab.outside(|| call(at)).with_context(|| at.to_string()).unwrap();
                assert_eq!(whoami.client, client, "at {at}");
                assert!(whoami.host.starts_with(&format!("{name}/")), "{whoami:?}");
            }
        }
        lab.node(node).inside(|| calls::whoami(loopback(8120))).unwrap();
        // The container reaches its own published port at the address of its node.
        let pid = only_container(lab, node);
        let itself = at_v4(lab, node, 8120);
        let whoami = lab.node(node).inside_of(pid, || calls::whoami(itself));
        whoami.context("a container calling its own port").unwrap();
    }
    assert!(lab.outside(|| calls::is_refused(at_v4(lab, 0, 8120))).unwrap());
    // Another service cannot use the port on this node.
    let on_used_port =
        "--constraint node.hostname==n2 --publish mode=host,published=8120,target=8080";
    lab.node(0).run(&format!("service create -d --name second {on_used_port} web:1"));
    wait_ok("the second service to report the port conflict", || {
        let text = lab.node(0).try_run("service ps --no-trunc second")?;
        ensure!(text.contains("Pending") && text.contains("port"), "{text}");
        Ok(())
    });
    // A port in use by a program of the node, here a task on the host network, is also refused.
    let on_host_network = "--network host --constraint node.hostname==n3 --env PORT=8122";
    create(lab, "program", 1, on_host_network);
    let flags = "--constraint node.hostname==n3 --publish mode=host,published=8122,target=8080";
    lab.node(0)
        .run(&format!("service create -d --name third --restart-condition none {flags} web:1"));
    lab.node(0).wait_task_error("third", "port 8122/tcp of this node is in use by web (pid");
    remove(lab, &["program", "third"]);
    check_neighbor_access(lab);
    remove(lab, &["hosted", "second"]);
    wait_closed(lab, at_v4(lab, 1, 8120));
}

/// A container reaches the host port of another one on its node only at the node's address.
fn check_neighbor_access(lab: &Lab) {
    let flags = "--constraint node.hostname==n2 --publish mode=host,published=8121,target=8080";
    let pid = only_container(lab, 1);
    let node = lab.node(1);
    let neighbor_pid = create_on(lab, node, "neighbor", flags);
    for at in [at_v4(lab, 1, 8121), at_v6(lab, 1, 8121)] {
        let whoami = node.inside_of(pid, || calls::whoami(at));
        whoami.with_context(|| at.to_string()).unwrap();
    }
    let direct = SocketAddr::new(bridge_address(node, neighbor_pid), PORT);
    let reached = node.inside_of(pid, || {
        let silence = Duration::from_millis(500);
        Ok(std::net::TcpStream::connect_timeout(&direct, silence).is_ok())
    });
    assert!(!reached.unwrap(), "{direct} must be closed to neighbors");
    remove(lab, &["neighbor"]);
}

/// The PID of the only container on a node. Waits until the containers of removed services have
/// ended, because they keep serving while clients still use their address.
fn only_container(lab: &Lab, node: usize) -> u32 {
    wait_ok("the containers of removed services to end", || {
        let pids = lab.node(node).pids_of("web")?;
        ensure!(pids.len() == 1, "{pids:?}");
        Ok(pids[0])
    })
}

/// The container's address on the bridge through which containers reach the outside.
fn bridge_address(node: &Node, pid: u32) -> IpAddr {
    let address = node.inside_of(pid, || {
        let probe = std::net::UdpSocket::bind("0.0.0.0:0")?;
        // No packet is sent; the kernel only selects the source address.
        probe.connect("192.0.2.1:9")?;
        Ok(probe.local_addr()?.ip())
    });
    address.unwrap()
}

/// `prefer-local` selects the task on the same node, and `source-ip` keeps a client on one task.
fn check_prefer_local_and_source_affinity(lab: &Lab) {
    let flags = "--mode global --publish published=8130,target=8080,prefer-local";
    create(lab, "nearest", 3, flags);
    create(lab, "sticky", 4, "--replicas 4 --affinity source-ip --publish 8131:8080");
    for node in 0..3 {
        let name = format!("{}/", lab.node(node).name());
        for at in [at_v4(lab, node, 8130), at_v6(lab, node, 8130)] {
            wait_responding(lab, at, 1);
            let whoami = lab.outside(|| calls::whoami(at)).unwrap();
            assert!(whoami.host.starts_with(&name), "{whoami:?} answers at {at}");
        }
    }
    // With this many clients, it is very unlikely that all select the same task.
    let clients = lab.more_outside_addresses(12).unwrap();
    let mut tasks = BTreeSet::new();
    for client in clients {
        // A node that does not know all tasks yet may select another one.
        let task = wait_ok("one client uses one task", || {
            let mut hosts = BTreeSet::new();
            for at in (0..3).map(|node| at_v4(lab, node, 8131)) {
                for _ in 0..2 {
                    hosts.insert(lab.outside(|| calls::whoami_from(client, at))?.host);
                }
            }
            ensure!(hosts.len() == 1, "{client}: {hosts:?}");
            Ok(hosts.pop_first().unwrap())
        });
        tasks.insert(task);
    }
    assert!(tasks.len() > 1, "different clients use different tasks");
    remove(lab, &["nearest", "sticky"]);
}

/// Size of a transfer that exceeds all buffers.
const BULK_BYTES: usize = 2_000_000;

#[test]
fn large_transfers_work_across_different_mtus() {
    let Some(mut lab) = harness::lab() else { return };
    lab.form_swarm(1, 2).unwrap();
    // One node has a smaller MTU than the others, before any task runs.
    lab.node(1).set_mtu(1400).unwrap();
    lab.wait_nodes_ready(3);
    lab.load_example("1").unwrap();
    lab.node(0).run("network create -d overlay --ipv6 inner");
    create(&lab, "web", 3, "--mode global --network inner --publish 8080:8080");
    let get = format!("GET /bytes/{BULK_BYTES}");
    let download_and_upload = |at: SocketAddr| -> Result<()> {
        // One connection per task, because they are selected in turn.
        for _ in 0..3 {
            let body = calls::Conversation::with(at)?.last(&get)?;
            ensure!(body.len() == BULK_BYTES, "{} bytes of {at}", body.len());
            let response = calls::Conversation::with(at)?.put(&vec![b'.'; BULK_BYTES])?;
            ensure!(response.contains(&format!(" {BULK_BYTES} ")), "{response} of {at}");
        }
        Ok(())
    };
    for node in 0..3 {
        for at in [at_v4(&lab, node, PORT), at_v6(&lab, node, PORT)] {
            wait_responding(&lab, at, 3);
            let outside = lab.outside(|| download_and_upload(at));
            outside.with_context(|| at.to_string()).unwrap();
        }
    }
    // The same between tasks, through the virtual IP of the service on the network `inner`.
    let service = lab.node(0).ctl_json(&["service", "inspect", "web"]).unwrap();
    let network = lab.node(0).ctl_json(&["network", "inspect", "inner"]).unwrap();
    let addresses = service[0]["Endpoint"]["VirtualIPs"].as_array().unwrap();
    let is_inner = |address: &&serde_json::Value| address["NetworkID"] == network[0]["Id"];
    let cidr = addresses.iter().find(is_inner).unwrap()["Addr"].as_str().unwrap();
    let virtual_ip: IpAddr = cidr.split('/').next().unwrap().parse().unwrap();
    for node in lab.nodes() {
        let pid = node.pids_of("web").unwrap()[0];
        let inside = node.inside_of(pid, || download_and_upload(SocketAddr::new(virtual_ip, PORT)));
        inside.with_context(|| node.name().to_owned()).unwrap();
    }
}
