//! Routing mesh with two nodes: the client's address is preserved on every path, for both address
//! families.
//!
//! Machine N has the addresses fd00::N (in hex) and 10.0.0.(N+1), except that machine 1 has
//! 10.0.0.1. The nodes are the machines 1 and 2, and the client is machine 100. Task 0 runs on node
//! 1 (`nodes[0]`), and task 1 on node 2. Replies return through the node that has forwarded the
//! request, which the `ReturnPath` of each task ensures.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use rustix::net::{AddressFamily, SocketType};
use swarm_nft::mesh::{Ingress, NodeBridges, NodeNat, ReplyHook, ReturnPath, TaskAddresses};
use swarm_nft::{Backend, Frontend, Protocol, Service, Services};
use test_machine::network::Subnet;
use test_machine::{Network, has_namespaces};

use crate::lab::{
    Answer, BULK_BYTES, BULK_REQUEST, Connection, Namespace, Server, error_kind, request_udp,
};

mod backends;
mod clients;
mod outbound;

const CLIENT: &str = "10.0.0.101";
/// The last byte of the addresses of task 0.
const FIRST_TASK: u8 = 5;

/// Two nodes with an ingress network, a client, and a task on each node.
struct Mesh {
    client: Namespace,
    nodes: [Namespace; 2],
    nats: [NodeNat; 2],
    tasks: [Namespace; 2],
    return_paths: [ReturnPath; 2],
    _servers: [Server; 2],
    network: Network,
}

fn task_v4(task: u8) -> IpAddr {
    IpAddr::from([10, 255, 0, FIRST_TASK + task])
}

fn task_v6(task: u8) -> IpAddr {
    IpAddr::from([0xfd55, 0, 0, 0, 0, 0, 0, u16::from(FIRST_TASK + task)])
}

/// A service with these tasks as backends on port 80.
fn service(tasks: &[u8], address: impl Fn(u8) -> IpAddr) -> Service {
    Service::new(tasks.iter().map(|task| Backend::new(address(*task)).with_port(80)))
}

/// Port 8080 for TCP and UDP with these tasks, in both address families.
fn published(tasks: &[u8]) -> Services {
    let mut ports = Services::new();
    for protocol in [Protocol::Tcp, Protocol::Udp] {
        let [v4, v6] = Frontend::published(protocol, 8080);
        ports.insert(v4, service(tasks, task_v4));
        ports.insert(v6, service(tasks, task_v6));
    }
    ports
}

/// The bridges of node 1 or 2, whose number determines the MAC address of its ingress bridge.
fn bridges(node: u32) -> NodeBridges {
    NodeBridges { ingress: Some("ingress".to_owned()), index: node, ..NodeBridges::default() }
}

/// The interface `ing0` of a task. Its index and its MAC address only matter for detours.
pub(crate) fn ingress(addresses: [IpAddr; 2]) -> Ingress {
    let interface = "ing0".to_owned();
    let addresses = addresses.into();
    Ingress { interface, index: 2, mac: [2; 6], addresses, proxy: None, hook: ReplyHook::Egress }
}

impl Mesh {
    /// Publishes port 8080 with these tasks (0, 1) as backends. `None` without namespaces.
    fn new(backends: &[u8]) -> Result<Option<Self>> {
        if !has_namespaces() {
            return Ok(None);
        }
        let network = Network::new()?;
        let client = Namespace::on(&network, 100)?;
        let nodes = [Namespace::on(&network, 1)?, Namespace::on(&network, 2)?];
        for (node, number) in nodes.iter().zip(1..) {
            create_ingress_network(node, number)?;
        }
        let tasks = [create_task(&nodes, 0)?, create_task(&nodes, 1)?];
        let mut return_paths = [ReturnPath::open(tasks[0].fd())?, ReturnPath::open(tasks[1].fd())?];
        let outbound_addresses: [IpAddr; 2] = ["172.30.0.2".parse()?, "fd30::2".parse()?];
        let addresses = TaskAddresses {
            all: outbound_addresses.into(),
            outer: outbound_addresses.into(),
            ..TaskAddresses::default()
        };
        for (return_path, number) in return_paths.iter_mut().zip(0..) {
            return_path.install(Some(&ingress([task_v4(number), task_v6(number)])), &addresses)?;
        }
        // The numbers are seeds, which determine the order of the backends.
        let mut nats = [NodeNat::open(nodes[0].fd(), 1)?, NodeNat::open(nodes[1].fd(), 2)?];
        for (nat, node_number) in nats.iter_mut().zip(1..) {
            nat.replace(bridges(node_number), published(backends))?;
        }
        let servers = [tasks[0].serve("task0", 80)?, tasks[1].serve("task1", 80)?];
        Ok(Some(Self { client, nodes, nats, tasks, return_paths, _servers: servers, network }))
    }
}

/// Creates the ingress bridge of node `own` (1 or 2) and its VXLAN device to the other node, as
/// `swarm_nft::mesh` requires. The node has the address 10.255.0.241 or .242 on that bridge.
fn create_ingress_network(node: &Namespace, own: usize) -> Result<()> {
    let other = if own == 1 { 2 } else { 1 };
    let local = node_address(own);
    node.set("net/ipv4/ip_forward", "1")?;
    node.set("net/ipv6/conf/all/forwarding", "1")?;
    node.ip(&format!(
        "link add ingress address 02:4e:00:00:00:0{own} type bridge nf_call_iptables 0 \
         nf_call_ip6tables 0"
    ))?;
    node.ip("link set ingress up mtu 1450")?;
    node.ip(&format!("addr add 10.255.0.24{own}/24 dev ingress"))?;
    node.ip(&format!("addr add fd55::24{own}/64 dev ingress nodad"))?;
    node.ip(&format!("link add vx0 type vxlan id 4096 dstport 4789 local {local} nolearning"))?;
    node.ip("link set vx0 master ingress up mtu 1450")?;
    add_remote_mac(node, &format!("02:4e:00:00:00:0{other}"), other)?;
    node.ip(&format!("neigh add 10.255.0.24{other} lladdr 02:4e:00:00:00:0{other} dev ingress"))?;
    node.set("net/ipv4/conf/ingress/route_localnet", "1")?;
    Ok(())
}

/// Address of node 1 or 2.
fn node_address(number: usize) -> IpAddr {
    let number = u8::try_from(number).expect("there are two nodes");
    Subnet::NODES.address(number).into()
}

/// Leads frames for a MAC address to the other node: in the VXLAN device, and in the bridge.
fn add_remote_mac(node: &Namespace, mac: &str, other: usize) -> Result<()> {
    let other = node_address(other);
    for to in [format!("dst {other} self"), "master static".to_owned()] {
        node.run("bridge", &format!("fdb replace {mac} dev vx0 {to}"))?;
    }
    Ok(())
}

/// Creates the namespace of task 0 or 1, on the node with the same position in `nodes`.
fn create_task(nodes: &[Namespace; 2], index: u8) -> Result<Namespace> {
    let task = Namespace::new()?;
    let number = FIRST_TASK + index;
    let mac = format!("02:42:0a:ff:00:0{number}");
    let home = usize::from(index);
    let away = 1 - home;
    let path = task.path();
    nodes[home].ip(&format!("link add vt type veth peer name ing0 netns {path}"))?;
    nodes[home].ip("link set vt master ingress up mtu 1450")?;
    add_remote_mac(&nodes[away], &mac, home + 1)?;
    for node in nodes {
        node.ip(&format!("neigh add 10.255.0.{number} lladdr {mac} dev ingress"))?;
        node.ip(&format!("neigh add fd55::{number} lladdr {mac} dev ingress"))?;
    }
    for arguments in [
        format!("link set ing0 address {mac} mtu 1450 up"),
        format!("addr add 10.255.0.{number}/24 dev ing0"),
        format!("addr add fd55::{number}/64 dev ing0 nodad"),
        // The outbound interface of a task, which mesh packets must not use.
        "link add out0 type bridge".to_owned(),
        "link set out0 up".to_owned(),
        "addr add 172.30.0.2/24 dev out0".to_owned(),
        "addr add fd30::2/64 dev out0 nodad".to_owned(),
        "route add default via 172.30.0.1 dev out0".to_owned(),
        "-6 route add default via fd30::1 dev out0".to_owned(),
        // The return path: replies with `mesh::MARK` use table 100, which leads to a gateway whose
        // MAC address the rules replace. The local routes are for `mesh::NODE_ADDRESSES`.
        "route add default via 10.255.0.254 dev ing0 table 100".to_owned(),
        "-6 route add default via fd55::fffe dev ing0 table 100".to_owned(),
        "neigh add 10.255.0.254 lladdr 02:4e:00:00:00:00 dev ing0".to_owned(),
        "neigh add fd55::fffe lladdr 02:4e:00:00:00:00 dev ing0".to_owned(),
        "rule add fwmark 0x80000000/0x80000000 table 100".to_owned(),
        "-6 rule add fwmark 0x80000000/0x80000000 table 100".to_owned(),
        "route add local 240.0.0.0/8 dev ing0".to_owned(),
        "-6 route add local 100::/64 dev ing0".to_owned(),
    ] {
        task.ip(&arguments)?;
    }
    task.set("net/ipv4/conf/all/rp_filter", "0")?;
    task.set("net/ipv4/conf/ing0/rp_filter", "0")?;
    Ok(task)
}

#[test]
fn client_address_is_preserved_through_every_node() -> Result<()> {
    let Some(mesh) = Mesh::new(&[0, 1])? else { return Ok(()) };
    for (address, client) in [
        ("10.0.0.1:8080", CLIENT),
        ("10.0.0.3:8080", CLIENT),
        ("[fd00::1]:8080", "fd00::64"),
        ("[fd00::2]:8080", "fd00::64"),
    ] {
        let over_udp = || request_udp(&mesh.client.udp(address)?);
        let over_tcp = || mesh.client.request(address);
        let requests: [&dyn Fn() -> Result<Answer>; 2] = [&over_tcp, &over_udp];
        for (protocol, request) in ["TCP", "UDP"].into_iter().zip(requests) {
            let mut tasks = BTreeSet::new();
            for _ in 0..4 {
                let answer = request()?;
                assert_eq!(answer.client.ip(), client.parse::<IpAddr>()?, "{protocol} {address}");
                tasks.insert(answer.label);
            }
            assert_eq!(tasks.len(), 2, "both tasks respond at {protocol} {address}");
        }
    }
    Ok(())
}

#[test]
fn node_reaches_its_own_published_ports() -> Result<()> {
    let Some(mesh) = Mesh::new(&[0, 1])? else { return Ok(()) };
    for node in &mesh.nodes {
        let mut tasks = BTreeSet::new();
        for address in ["10.0.0.1:8080", "127.0.0.1:8080", "[fd00::1]:8080"] {
            for _ in 0..2 {
                tasks.insert(node.request(address).with_context(|| address.to_owned())?.label);
            }
        }
        assert_eq!(tasks.len(), 2);
    }
    let refused = mesh.nodes[0].request("[::1]:8080").expect_err("the address is not translated");
    assert_eq!(error_kind(&refused), Some(ErrorKind::ConnectionRefused));
    // The task sees the address of the node, which is the client here.
    assert_eq!(mesh.nodes[0].request("10.0.0.1:8080")?.client.ip(), node_address(1));
    Ok(())
}

#[test]
fn ports_are_limited_to_address_and_interface() -> Result<()> {
    let Some(mut mesh) = Mesh::new(&[0])? else { return Ok(()) };
    mesh.nodes[0].ip("addr add 10.0.0.52/24 dev eth0")?;
    let bound = Frontend::port("10.0.0.52".parse()?, Protocol::Tcp, 9000);
    let [limited, _ipv6] = Frontend::published(Protocol::Tcp, 9001);
    let [elsewhere, _ipv6] = Frontend::published(Protocol::Tcp, 9002);
    let only_on =
        |name: &str| Service { interfaces: vec![name.to_owned()], ..service(&[0], task_v4) };
    let nat = &mut mesh.nats[0];
    nat.change(BTreeMap::from([
        (bound, Some(service(&[0], task_v4))),
        (limited, Some(only_on("eth0"))),
        (elsewhere, Some(only_on("eth9"))),
    ]))?;
    // A port of one address conflicts with that port on all addresses, but not on another one.
    let [everywhere, _ipv6] = Frontend::published(Protocol::Tcp, 9000);
    assert_eq!(nat.conflict(&everywhere), Some(bound));
    assert_eq!(nat.conflict(&Frontend::port(task_v4(0), Protocol::Tcp, 9000)), None);
    for (address, is_open) in [
        ("10.0.0.52:9000", true),
        ("10.0.0.1:9000", false),
        ("10.0.0.1:9001", true),
        ("10.0.0.1:9002", false),
    ] {
        let response = mesh.client.request(address);
        assert_eq!(response.is_ok(), is_open, "{address}: {response:?}");
    }
    Ok(())
}

#[test]
fn path_mtu_to_the_client_is_discovered() -> Result<()> {
    let Some(mesh) = Mesh::new(&[0])? else { return Ok(()) };
    // A client behind a router (10.0.0.61, fd00::3c) with a smaller MTU, which neither end knows.
    let router = Namespace::on(&mesh.network, 60)?;
    let client = Namespace::new()?;
    let path = client.path();
    router.ip(&format!("link add inner type veth peer name eth0 netns {path}"))?;
    router.set("net/ipv4/ip_forward", "1")?;
    router.set("net/ipv6/conf/all/forwarding", "1")?;
    for arguments in [
        "link set inner mtu 1300 up",
        "addr add 10.88.0.1/24 dev inner",
        "addr add fd88::1/64 dev inner nodad",
    ] {
        router.ip(arguments)?;
    }
    for arguments in [
        "link set eth0 up",
        "addr add 10.88.0.2/24 dev eth0",
        "addr add fd88::2/64 dev eth0 nodad",
        "route add default via 10.88.0.1",
        "-6 route add default via fd88::1",
    ] {
        client.ip(arguments)?;
    }
    for node in &mesh.nodes {
        node.ip("route add 10.88.0.0/24 via 10.0.0.61")?;
        node.ip("-6 route add fd88::/64 via fd00::3c")?;
    }
    for to in ["10.0.0.1:8080", "10.0.0.3:8080", "[fd00::1]:8080", "[fd00::2]:8080"] {
        let mut connection = client.connect(to)?;
        // The response is far larger than the MTU.
        connection.stream.write_all(BULK_REQUEST)?;
        let mut received = Vec::new();
        let result = connection.stream.read_to_end(&mut received);
        result.with_context(|| format!("by {to}, after {} bytes", received.len()))?;
        assert_eq!(received.len(), BULK_BYTES, "{to}");
    }
    Ok(())
}
