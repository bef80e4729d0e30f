//! The ingress network: it carries the traffic of published ports, and nothing else.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::time::Duration;

use swarm_network::Sandbox;
use test_machine::network::Subnet as Addresses;
use test_machine::{TIMEOUT, has_namespaces, uninterrupted};
use types::ServiceId;
use types::network::{Mac, NetworkDriver, Protocol, PublishedPort, Subnet, node_mac};

use crate::documented::has_nft;
use crate::lab::{Lab, Namespace, Underlay, eventually};

/// Addresses of the task whose port 80 is published at 8080.
const SERVER: [&str; 2] = ["10.0.9.5", "fd09::5"];

/// A port of this task that is not published.
const PRIVATE_PORT: u16 = 9000;

/// Time after which a packet counts as dropped.
const SILENCE: Duration = Duration::from_millis(300);

/// Two nodes. Container 0 is the server on the first one. Containers 1 and 2 are tasks of another
/// service, on the first and on the second node.
pub(crate) async fn swarm() -> (Lab, Vec<Sandbox>) {
    let mut lab = Lab::new(2, Underlay::DualStack);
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
        let (_, sandbox) = lab.run_task(node, &[(ingress, &addresses)]).await;
        sandboxes.push(sandbox);
    }
    for task in &mut lab.tasks[1..] {
        task.service = ServiceId::from_number(2);
    }
    lab.publish(&[], 8080, 80);
    let ports = &mut lab.services[0].ports;
    ports.push(PublishedPort { protocol: Protocol::Udp, ..ports[0].clone() });
    settle(&lab).await;
    (lab, sandboxes)
}

pub(crate) async fn settle(lab: &Lab) {
    lab.update_nodes();
    for node in 0..lab.nodes.len() {
        lab.settle(node).await;
    }
}

/// Sets whether the packet filter of the nodes sees bridged packets ("1"), as beside Docker.
pub(crate) fn filter_bridged(lab: &Lab, value: &str) {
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

/// Sends a datagram to the private port on every path. Returns the paths on which it arrived, and
/// the others.
fn try_paths(lab: &Lab, sandboxes: &[Sandbox]) -> (BTreeSet<String>, BTreeSet<String>) {
    let server = listen(lab.container(0), PRIVATE_PORT);
    server.set_read_timeout(Some(SILENCE)).unwrap();
    let mut closed = BTreeSet::new();
    for (client, node) in [(1, 0), (2, 1)] {
        let port = sandboxes[client].interfaces[0].port().unwrap();
        let link = lab.nodes[node].namespace.ip(&format!("-br link show {port}"));
        let port_mac = link.split_ascii_whitespace().nth(2).unwrap().to_owned();
        let hops = [
            ("the task", mac_text(sandboxes[0].interfaces[0].mac)),
            ("the first node", mac_text(node_mac(1))),
            ("the second node", mac_text(node_mac(2))),
            ("its bridge port", port_mac),
        ];
        let client = lab.container(client);
        for (hop, mac) in hops {
            for address in SERVER {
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
pub(crate) fn call_nodes(lab: &Lab, client: &Namespace) -> BTreeSet<IpAddr> {
    let addresses = lab.nodes.iter().flat_map(|node| &node.data_path);
    let call = |address: &IpAddr| {
        let seen = client.calls(lab.container(0), 80, *address, 8080);
        seen.unwrap_or_else(|error| panic!("at {address}: {error}"))
    };
    addresses.map(call).collect()
}

#[tokio::test]
async fn tasks_do_not_reach_each_other_through_the_ingress_network() {
    if !has_namespaces() || !has_nft() {
        return;
    }
    let (mut lab, sandboxes) = swarm().await;
    // Without the rules, as under an earlier daemon, every path leads to the task.
    filter_bridged(&lab, "0");
    for node in 0..2 {
        lab.stop(node);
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
        lab.start(node);
    }
    for filters_bridged in ["0", "1"] {
        filter_bridged(&lab, filters_bridged);
        settle(&lab).await;
        let (open, _) = try_paths(&lab, &sandboxes);
        assert!(open.is_empty(), "{filters_bridged}: {open:#?}");
        for task in 0..3 {
            call_nodes(&lab, lab.container(task));
        }
    }
}

/// Checks that a reply which needs several fragments returns from the published port.
fn receives_large_datagram(lab: &Lab, client: &Namespace, at: SocketAddr) {
    let server = listen(lab.container(0), 80);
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
    let (mut lab, _) = swarm().await;
    let outside = Namespace::new();
    let client_addresses =
        [lab.connect_host(&outside, 100), Addresses::NODES.address_v6(100).into()];
    for uses_egress_hook in [true, false] {
        lab.stop(0);
        lab.nodes[0].uses_egress_hook = uses_egress_hook;
        lab.start(0);
        settle(&lab).await;
        assert_eq!(call_nodes(&lab, &outside), client_addresses.into());
        call_nodes(&lab, lab.container(2));
        for node in &lab.nodes {
            let loopback = [127, 0, 0, 1].into();
            let called = node.namespace.calls(lab.container(0), 80, loopback, 8080);
            called.unwrap();
            // The proxy of routes connects like this.
            let task = SERVER[0].parse().unwrap();
            node.namespace.reaches(lab.container(0), task).unwrap();
            for address in &node.data_path {
                receives_large_datagram(&lab, &outside, SocketAddr::new(*address, 8080));
            }
        }
    }
}
