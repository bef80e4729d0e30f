//! The ingress network: it carries the traffic of published ports, and nothing else.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use swarm_network::Sandbox;
use test_machine::{TIMEOUT, has_namespaces, uninterrupted};
use types::ServiceId;
use types::network::{Mac, NetworkDriver, Protocol, PublishedPort, Subnet, node_mac};

use crate::documented::has_nft;
use crate::lab::{
    Lab, Namespace, OUTSIDE_HOST, PUBLISHED_PORT, TARGET_PORT, Underlay, WIRE, eventually,
};

/// Positions of two containers in [`lab_with_published_port`].
pub(crate) const SERVER: usize = 0;
pub(crate) const REMOTE_CLIENT: usize = 2;

/// Addresses of the server, the task whose port is published.
const SERVER_ADDRESSES: [&str; 2] = ["10.0.9.5", "fd09::5"];

/// A port of this task that is not published.
const PRIVATE_PORT: u16 = 9000;

/// Time after which a packet counts as dropped.
const SILENCE: Duration = Duration::from_millis(300);

/// Two nodes. Container 0 is the server on the first one. Containers 1 and 2 are tasks of another
/// service, on the first and on the second node.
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
    for (node, host) in [(0, 5), (0, 6), (1, 7)] {
        let addresses = format!("10.0.9.{host}/24 fd09::{host}/64");
        let (_, sandbox) = lab.run_task_with_sandbox(node, &[(ingress, &addresses)]).await;
        sandboxes.push(sandbox);
    }
    for task in &mut lab.tasks[1..] {
        task.service = ServiceId::from_number(2);
    }
    lab.publish_service(&[]);
    let ports = &mut lab.services[0].ports;
    ports.push(PublishedPort { protocol: Protocol::Udp, ..ports[0].clone() });
    update_and_converge(&lab).await;
    (lab, sandboxes)
}

pub(crate) async fn update_and_converge(lab: &Lab) {
    lab.send_endpoint_table();
    lab.await_all_converged().await;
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
    for (client, node) in [(1, 0), (2, 1)] {
        let port = sandboxes[client].interfaces[0].port().unwrap();
        let link = lab.nodes[node].namespace.ip(&format!("-br link show {port}"));
        let port_mac = link.split_ascii_whitespace().nth(2).unwrap().to_owned();
        let hops = [
            ("the task", mac_text(sandboxes[SERVER].interfaces[0].mac)),
            ("the first node", mac_text(node_mac(1))),
            ("the second node", mac_text(node_mac(2))),
            ("its bridge port", port_mac),
        ];
        let client = lab.container(client);
        for (hop, mac) in hops {
            for address in SERVER_ADDRESSES {
                client.ip(&format!("neigh replace {address} lladdr {mac} dev eth0"));
                let path = format!("from node {node} to {address} with the MAC address of {hop}");
                let to = SocketAddr::new(address.parse().unwrap(), PRIVATE_PORT);
                client.inside(|| any_port(to).send_to(path.as_bytes(), to).unwrap());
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

fn listen(namespace: &Namespace, port: u16) -> UdpSocket {
    // Programs that other tests start may inherit a closed socket until exec.
    let bind = || namespace.inside(|| UdpSocket::bind(("::", port)).ok());
    eventually("free port", bind)
}

fn any_port(same_family: SocketAddr) -> UdpSocket {
    UdpSocket::bind((types::network::unspecified(same_family.ip()), 0)).unwrap()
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
    // Without the rules, as under an earlier daemon, every path leads to the task.
    set_bridged_packets(&lab, BridgedPackets::Unfiltered);
    for node in 0..2 {
        lab.stop_daemon(node);
    }
    eventually("open paths without the rules", || {
        for node in &lab.nodes {
            let chains = "flush chain bridge swarm-sources between-ports ; \
                          flush chain ip swarm-mesh forward ; flush chain ip6 swarm-mesh forward";
            node.namespace.run("nft", chains);
        }
        let (_, closed) = try_paths(&lab, &sandboxes);
        closed.is_empty().then_some(())
    });
    for node in 0..2 {
        lab.start_daemon(node);
    }
    for packets in [BridgedPackets::Unfiltered, BridgedPackets::Filtered] {
        set_bridged_packets(&lab, packets);
        update_and_converge(&lab).await;
        let (open, _) = try_paths(&lab, &sandboxes);
        assert!(open.is_empty(), "{packets:?}: {open:#?}");
        for task in 0..3 {
            assert_port_is_published(&lab, lab.container(task));
        }
    }
}

/// Checks that a reply which needs several fragments returns from the published port.
fn receives_large_datagram(lab: &Lab, client: &Namespace, at: SocketAddr) {
    let server = listen(lab.container(SERVER), TARGET_PORT);
    let client = client.inside(|| any_port(at));
    for socket in [&server, &client] {
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
    }
    client.connect(at).unwrap();
    client.send(b"?").unwrap();
    let mut bytes = [0; 4000];
    let (_, from) = uninterrupted(|| server.recv_from(&mut bytes)).unwrap();
    server.send_to(&bytes, from).unwrap();
    let length = uninterrupted(|| client.recv(&mut bytes));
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
        update_and_converge(&lab).await;
        assert_eq!(assert_port_is_published(&lab, &outside), client_addresses.into());
        assert_port_is_published(&lab, lab.container(REMOTE_CLIENT));
        for node in &lab.nodes {
            let loopback = [127, 0, 0, 1].into();
            let called =
                node.namespace.calls(lab.container(SERVER), TARGET_PORT, loopback, PUBLISHED_PORT);
            called.unwrap();
            // The HTTP proxy of a node connects to the task directly, like this.
            let task = SERVER_ADDRESSES[0].parse().unwrap();
            node.namespace.reaches(lab.container(SERVER), task).unwrap();
            for address in &node.data_path {
                receives_large_datagram(&lab, &outside, SocketAddr::new(*address, PUBLISHED_PORT));
            }
        }
    }
}
