//! The ingress network: it carries the traffic of published ports, and nothing else.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use swarm_network::Sandbox;
use test_machine::{TIMEOUT, has_namespaces, uninterrupted};
use types::ServiceId;
use types::network::{Mac, NetworkDriver, Protocol, PublishedPort, Subnet, node_mac};

use crate::documented::has_nft;
use crate::firewall::{any_source, listen};
use crate::lab::{
    Lab, Namespace, OUTSIDE_HOST, PUBLISHED_PORT, TARGET_PORT, Underlay, WIRE, eventually,
};

/// Positions of the containers in [`lab_with_published_port`].
pub(crate) const SERVER: usize = 0;
const LOCAL_CLIENT: usize = 1;
pub(crate) const REMOTE_CLIENT: usize = 2;

/// Addresses of the server, the task whose port is published.
const SERVER_ADDRESSES: [&str; 2] = ["10.0.9.5", "fd09::5"];

/// A port of the server that is not published.
const PRIVATE_PORT: u16 = 9000;

/// Time after which a packet counts as dropped.
const SILENCE: Duration = Duration::from_millis(300);

/// Two nodes, and a port that is published over TCP and UDP, without a virtual IP. The server is on
/// the first node. The clients are tasks of another service, one on each node.
pub(crate) async fn lab_with_published_port() -> (Lab, Vec<Sandbox>) {
    let mut lab = Lab::with_nodes(2, Underlay::DualStack);
    let subnets =
        [("10.0.9.0/24", "10.0.9.1"), ("fd09::/64", "fd09::1")].map(|(subnet, gateway)| Subnet {
            subnet: subnet.parse().unwrap(),
            gateway: gateway.parse().unwrap(),
            vni: 4096,
        });
    let ingress = lab.add_network(NetworkDriver::Overlay, subnets.to_vec(), |spec| {
        spec.ingress = true;
    });
    let mut sandboxes = Vec::new();
    for (node, host_number) in [(0, 5), (0, 6), (1, 7)] {
        let addresses = format!("10.0.9.{host_number}/24 fd09::{host_number}/64");
        let (_, sandbox) = lab.run_task_with_sandbox(node, &[(ingress, &addresses)]).await;
        sandboxes.push(sandbox);
    }
    for task in &mut lab.tasks[LOCAL_CLIENT..] {
        task.service = ServiceId::from_number(2);
    }
    lab.publish_service(&[]);
    let ports = &mut lab.services[0].ports;
    ports.push(PublishedPort { protocol: Protocol::Udp, ..ports[0].clone() });
    lab.send_table_and_converge().await;
    (lab, sandboxes)
}

/// Whether the packet filter of a node sees bridged packets, as it does beside Docker.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum BridgedPackets {
    Filtered,
    Unfiltered,
}

pub(crate) fn set_bridged_packets(lab: &Lab, packets: BridgedPackets) {
    let value = if packets == BridgedPackets::Filtered { "1" } else { "0" };
    for node in &lab.nodes {
        for family in ["iptables", "ip6tables"] {
            // Without the module `br_netfilter`, the parameter is missing, and nothing is filtered.
            let path = format!("net/bridge/bridge-nf-call-{family}");
            drop(node.namespace.set(&path, value));
        }
    }
}

fn mac_text(mac: Mac) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Both clients send to the private port, through each possible next hop. Returns the paths on
/// which a datagram arrived, and the others.
fn try_paths(lab: &Lab, sandboxes: &[Sandbox]) -> (BTreeSet<String>, BTreeSet<String>) {
    let server = listen(lab.container(SERVER), PRIVATE_PORT);
    server.set_read_timeout(Some(SILENCE)).unwrap();
    let mut closed = BTreeSet::new();
    for (position, node) in [(LOCAL_CLIENT, 0), (REMOTE_CLIENT, 1)] {
        let bridge_port = sandboxes[position].interfaces[0].port().unwrap();
        let link = lab.nodes[node].namespace.ip(&format!("-br link show {bridge_port}"));
        // The line is like `sw-0a@if2 UP 02:00:00:00:00:01 <UP>`.
        let port_mac = link.split_ascii_whitespace().nth(2).unwrap().to_owned();
        let hops = [
            ("the task", mac_text(sandboxes[SERVER].interfaces[0].mac)),
            ("the first node", mac_text(node_mac(lab.nodes[0].index))),
            ("the second node", mac_text(node_mac(lab.nodes[1].index))),
            ("its bridge port", port_mac),
        ];
        let client = lab.container(position);
        for (hop, mac) in hops {
            for address in SERVER_ADDRESSES {
                client.ip(&format!("neigh replace {address} lladdr {mac} dev eth0"));
                let path = format!("from node {node} to {address} with the MAC address of {hop}");
                let to = SocketAddr::new(address.parse().unwrap(), PRIVATE_PORT);
                client.inside(|| socket_of_same_family(to).send_to(path.as_bytes(), to).unwrap());
                closed.insert(path);
            }
        }
    }
    let mut open = BTreeSet::new();
    let mut bytes = [0; 256];
    while let Ok(length) = uninterrupted(|| server.recv(&mut bytes)) {
        open.extend(closed.take(str::from_utf8(&bytes[..length]).unwrap()));
    }
    (open, closed)
}

fn socket_of_same_family(same_family: SocketAddr) -> UdpSocket {
    UdpSocket::bind(any_source(same_family)).unwrap()
}

/// Calls the published port at each address of each node. Returns the client addresses that the
/// task sees.
pub(crate) fn assert_port_is_published(lab: &Lab, client: &Namespace) -> BTreeSet<IpAddr> {
    let addresses = lab.nodes.iter().flat_map(|node| &node.data_path);
    let call = |address: &IpAddr| {
        let seen = client.calls(lab.container(SERVER), TARGET_PORT, *address, PUBLISHED_PORT);
        seen.unwrap_or_else(|error| panic!("at {address}: {error}"))
    };
    addresses.map(call).collect()
}

#[tokio::test]
async fn tasks_do_not_reach_each_other_through_the_ingress_network() {
    if !has_namespaces() || !has_nft() {
        return;
    }
    let (mut lab, sandboxes) = lab_with_published_port().await;
    // Without the rules, every path leads to the task, which shows that the check below can fail.
    set_bridged_packets(&lab, BridgedPackets::Unfiltered);
    for node in 0..2 {
        lab.stop_daemon(node);
    }
    eventually("open paths without the rules", || {
        for node in &lab.nodes {
            let commands = "flush chain bridge swarm-sources between-ports ; \
                          flush chain ip swarm-mesh forward ; flush chain ip6 swarm-mesh forward";
            node.namespace.run("nft", commands);
        }
        let (_, closed) = try_paths(&lab, &sandboxes);
        closed.is_empty().then_some(())
    });
    for node in 0..2 {
        lab.start_daemon(node);
    }
    for packets in [BridgedPackets::Unfiltered, BridgedPackets::Filtered] {
        set_bridged_packets(&lab, packets);
        lab.send_table_and_converge().await;
        let (open, _) = try_paths(&lab, &sandboxes);
        assert!(open.is_empty(), "{packets:?}: {open:#?}");
        for task in [SERVER, LOCAL_CLIENT, REMOTE_CLIENT] {
            assert_port_is_published(&lab, lab.container(task));
        }
    }
}

/// Checks that a reply which needs several fragments returns from the published port.
fn assert_receives_large_datagram(lab: &Lab, client: &Namespace, at: SocketAddr) {
    let server = listen(lab.container(SERVER), TARGET_PORT);
    let caller = client.inside(|| socket_of_same_family(at));
    for socket in [&server, &caller] {
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
    caller.connect(at).unwrap();
    caller.send(b"?").unwrap();
    let mut bytes = [0; 4000]; // Three fragments.
    let (_, from) = uninterrupted(|| server.recv_from(&mut bytes)).unwrap();
    server.send_to(&bytes, from).unwrap();
    let length = uninterrupted(|| caller.recv(&mut bytes));
    assert_eq!(length.ok(), Some(bytes.len()), "at {at}");
}

/// Kernels before 5.16 have no netfilter egress hook, so replies take another path there.
#[tokio::test]
async fn published_ports_work_with_and_without_egress_hook() {
    if !has_namespaces() {
        return;
    }
    let (mut lab, _) = lab_with_published_port().await;
    let outside = Namespace::new();
    let client_addresses =
        [lab.connect_host(&outside, OUTSIDE_HOST), WIRE.address_v6(OUTSIDE_HOST).into()];
    for uses_egress_hook in [true, false] {
        lab.stop_daemon(0);
        lab.nodes[0].uses_egress_hook = uses_egress_hook;
        lab.start_daemon(0);
        lab.send_table_and_converge().await;
        assert_eq!(assert_port_is_published(&lab, &outside), client_addresses.into());
        assert_port_is_published(&lab, lab.container(REMOTE_CLIENT));
        for node in &lab.nodes {
            let loopback = [127, 0, 0, 1].into();
            let server = lab.container(SERVER);
            node.namespace.calls(server, TARGET_PORT, loopback, PUBLISHED_PORT).unwrap();
            // The HTTP proxy of a node connects to the task directly, like this.
            let task = SERVER_ADDRESSES[0].parse().unwrap();
            node.namespace.reaches(server, task).unwrap();
            for address in &node.data_path {
                let published = SocketAddr::new(*address, PUBLISHED_PORT);
                assert_receives_large_datagram(&lab, &outside, published);
            }
        }
    }
}
