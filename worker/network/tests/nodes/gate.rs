//! Published ports obey the input rules of the host, and its forward rules still see the interface.

use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

use rustix::net::sockopt::{self, Ipv4PathMtuDiscovery};
use swarm_network::PortAccess;
use test_machine::{TIMEOUT, has_namespaces, uninterrupted};

use crate::documented::has_nft;
use crate::firewall::{any_source, listen};
use crate::ingress::{SERVER, lab_with_published_port};
use crate::lab::{Lab, Namespace, OUTSIDE_HOST, PUBLISHED_PORT, TARGET_PORT, WIRE};

/// Time after which a packet counts as dropped.
const SILENCE: Duration = Duration::from_millis(300);

/// Gives each node a firewall that also closes its output and checks the return path. It has one further
/// rule for input, and one for forwarded packets.
fn load_firewall(lab: &Lab, input: &str, forward: &str) {
    let chain = |hook, policy, rules: &[&str]| {
        let own = rules.iter().filter(|rule| !rule.is_empty());
        let rules =
            String::from_iter(own.map(|rule| format!("add rule inet own {hook} {rule} ; ")));
        format!(
            "add chain inet own {hook} {{ type filter hook {hook} priority 0 ; policy {policy} ; }} ; {rules}"
        )
    };
    let known = "ct state established,related accept";
    let between_nodes = "udp dport 4789 accept";
    let icmp = "meta l4proto ipv6-icmp accept";
    let rules = [
        "add table inet own ; flush table inet own ; ".to_owned(),
        chain(
            "prerouting",
            "accept",
            &[icmp, "iifname eth0 fib saddr . mark . iif oif missing drop"],
        ),
        chain("input", "drop", &[known, between_nodes, icmp, "iif lo accept", input]),
        chain("output", "drop", &[known, between_nodes, icmp, "oif lo accept"]),
        chain("forward", "accept", &[known, forward]),
    ];
    for node in &lab.nodes {
        node.namespace.run("nft", &rules.concat());
    }
}

/// The port at each address of each node. The second node has to use the routing mesh.
fn entrances(lab: &Lab) -> impl Iterator<Item = SocketAddr> {
    let addresses = lab.nodes.iter().flat_map(|node| &node.data_path);
    addresses.map(|address| SocketAddr::new(*address, PUBLISHED_PORT))
}

fn send(client: &Namespace, to: SocketAddr, bytes: usize) {
    let socket = client.inside(|| UdpSocket::bind(any_source(to)).unwrap());
    if to.is_ipv4() {
        sockopt::set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::DONT).unwrap();
    }
    socket.send_to(&vec![0; bytes], to).unwrap();
}

fn assert_open(lab: &Lab, client: &Namespace, number: u8) {
    let server = lab.container(SERVER);
    let datagrams = listen(server, TARGET_PORT);
    datagrams.set_read_timeout(Some(TIMEOUT)).unwrap();
    for to in entrances(lab) {
        let own: IpAddr =
            if to.is_ipv4() { WIRE.address(number).into() } else { WIRE.address_v6(number).into() };
        let seen = client.calls(server, TARGET_PORT, to.ip(), to.port());
        assert_eq!(seen.unwrap_or_else(|error| panic!("{to}: {error}")), own);
        // The second size fits the wire, but not the ingress network. The third needs fragments.
        let sizes: &[usize] = if to.is_ipv4() { &[1, 1470, 5000] } else { &[1] };
        for &size in sizes {
            send(client, to, size);
            let received = uninterrupted(|| datagrams.recv_from(&mut [0; 8000]));
            let (bytes, from) = received.unwrap_or_else(|error| panic!("{to}, {size}: {error}"));
            assert_eq!((bytes, from.ip().to_canonical()), (size, own), "{to}");
        }
    }
}

fn assert_closed(lab: &Lab, client: &Namespace) {
    let datagrams = listen(lab.container(SERVER), TARGET_PORT);
    for to in entrances(lab) {
        // The task has no TCP server now, so it would refuse a connection that reaches it.
        let error = client.inside(|| TcpStream::connect_timeout(&to, SILENCE)).unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::TimedOut, "{to}");
        send(client, to, 1);
    }
    assert!(uninterrupted(|| datagrams.recv(&mut [0; 1])).is_err());
}

#[tokio::test]
async fn published_port_obeys_the_input_rules_of_the_host() {
    if !has_namespaces() || !has_nft() {
        return;
    }
    let (mut lab, _) = lab_with_published_port().await;
    let [friend, stranger] = [OUTSIDE_HOST, OUTSIDE_HOST + 1].map(|number| {
        let machine = Namespace::new();
        lab.connect_host(&machine, number);
        machine
    });
    load_firewall(&lab, "", "");
    assert_closed(&lab, &friend);

    // The gate needs no daemon.
    for node in 0..2 {
        lab.stop_daemon(node);
    }
    let port = format!("th dport {PUBLISHED_PORT} accept");
    let sources = format!(
        "iifname eth0 ip saddr {} {port} ; add rule inet own input ip6 saddr {} {port}",
        WIRE.address(OUTSIDE_HOST),
        WIRE.address_v6(OUTSIDE_HOST)
    );
    load_firewall(&lab, &sources, "");
    assert_open(&lab, &friend, OUTSIDE_HOST);
    assert_closed(&lab, &stranger);
    // Docker's manual recommends such a rule for the chain DOCKER-USER.
    load_firewall(&lab, &port, "iifname eth0 drop");
    assert_closed(&lab, &friend);

    load_firewall(&lab, "", "");
    for node in 0..2 {
        lab.nodes[node].port_access = PortAccess::Everyone;
        lab.start_daemon(node);
    }
    lab.send_table_and_converge().await;
    assert_open(&lab, &stranger, OUTSIDE_HOST + 1);
    let node = &lab.nodes[0].namespace;
    assert!(!node.run("nft", "list tables").contains("swarm-gate"));
    assert_eq!(node.run("tc", "filter show dev lo egress"), "");
}

#[tokio::test]
async fn first_datagram_passes_the_gate_in_fragments() {
    if !has_namespaces() {
        return;
    }
    let (lab, _) = lab_with_published_port().await;
    let client = Namespace::new();
    lab.connect_host(&client, OUTSIDE_HOST);
    // These fragments also fit the ingress network, whose MTU the client would otherwise have to learn.
    client.ip("link set eth0 mtu 1280");
    let server = listen(lab.container(SERVER), TARGET_PORT);
    server.set_read_timeout(Some(TIMEOUT)).unwrap();
    for to in entrances(&lab) {
        send(&client, to, 5000);
        assert_eq!(uninterrupted(|| server.recv(&mut [0; 8000])).ok(), Some(5000), "{to}");
    }
}
