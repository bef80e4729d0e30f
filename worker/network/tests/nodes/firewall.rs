//! The host firewall: blocked and permitted traffic of containers and outsiders.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use test_machine::{TIMEOUT, has_namespaces, uninterrupted};
use types::network::{Mac, NetworkDriver, endpoint_mac, node_mac};

use crate::lab::{ANY_ADDRESS, Lab, Namespace, Underlay, eventually};

const VXLAN_PORT: u16 = 4789;
/// The index of node 0, from which the MAC address of its bridges is derived.
const FIRST_NODE_INDEX: u32 = 1;

/// Time after which a packet counts as dropped. A busy machine may need longer to deliver it, so
/// attempts that must succeed are repeated.
const SILENCE: Duration = Duration::from_millis(200);

/// A port on which no program of a node listens.
const PORT: u16 = 9999;

/// Address of a container that is on the attacked network, but on another node.
const MEMBER: &str = "10.0.1.6";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

fn socket_address(text: &str, port: u16) -> SocketAddr {
    SocketAddr::new(ip(text), port)
}

fn wildcard(same_family: SocketAddr) -> SocketAddr {
    SocketAddr::new(types::network::unspecified(same_family.ip()), 0)
}

/// Listens for datagrams in a namespace.
fn listen(namespace: &Namespace, port: u16) -> UdpSocket {
    // Programs that other tests start may inherit a closed socket until exec.
    let bind = || namespace.inside(move || UdpSocket::bind(("::", port)).ok());
    let socket = eventually("free port", bind);
    socket.set_read_timeout(Some(SILENCE)).unwrap();
    socket
}

/// Payload of a datagram, which differs from those of earlier ones: they may arrive late.
fn payload() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    NEXT.fetch_add(1, Ordering::Relaxed)
}

fn received(socket: &UdpSocket, payload: u16) -> bool {
    let mut bytes = [0; 2048];
    while uninterrupted(|| socket.recv(&mut bytes)).is_ok() {
        if bytes.starts_with(&payload.to_be_bytes()) {
            return true;
        }
    }
    false
}

/// Sends a datagram. Rejection by the local packet filter counts as loss.
fn send(from: &Namespace, source: SocketAddr, to: SocketAddr, bytes: Vec<u8>) {
    from.inside(move || {
        let _ = UdpSocket::bind(source).unwrap().send_to(&bytes, to);
    });
}

/// Whether a datagram arrives at a server in another namespace.
pub(crate) fn datagram_arrives(from: &Namespace, server: &Namespace, to: SocketAddr) -> bool {
    let socket = listen(server, to.port());
    let payload = payload();
    send(from, wildcard(to), to, payload.to_be_bytes().to_vec());
    received(&socket, payload)
}

/// A VXLAN packet that carries a datagram to port [`PORT`] of a container.
fn vxlan_packet(vni: u32, container: &str, payload: u16) -> Vec<u8> {
    let IpAddr::V4(to) = ip(container) else { panic!("{container} is not an IPv4 address") };
    // Long enough to be sent as fragments.
    let payload = payload.to_be_bytes().repeat(650);
    let length = u16::try_from(payload.len()).unwrap();
    // The node only accepts source addresses of containers on the network.
    let from: Ipv4Addr = MEMBER.parse().unwrap();
    let mut header = [0; 20];
    // IPv4 with a header of five words, TTL 64, protocol UDP. The length includes 28 header bytes.
    header[0] = 0x45;
    header[8] = 64;
    header[9] = 17;
    header[12..16].copy_from_slice(&from.octets());
    header[2..4].copy_from_slice(&(length + 28).to_be_bytes());
    header[16..].copy_from_slice(&to.octets());
    let words = header.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1]));
    let sum: u32 = words.sum();
    let sum = !u16::try_from((sum & 0xffff) + (sum >> 16)).unwrap();
    header[10..12].copy_from_slice(&sum.to_be_bytes());
    // The headers of VXLAN, Ethernet (type 0x0800), IP and UDP, and the payload.
    let mut bytes = vec![8, 0, 0, 0];
    bytes.extend_from_slice(&(vni << 8).to_be_bytes());
    bytes.extend_from_slice(&endpoint_mac(to.into()));
    bytes.extend_from_slice(&endpoint_mac(from.into()));
    bytes.extend_from_slice(&[8, 0]);
    bytes.extend_from_slice(&header);
    for number in [PORT, PORT, length + 8, 0] {
        bytes.extend_from_slice(&number.to_be_bytes());
    }
    bytes.extend_from_slice(&payload);
    bytes
}

/// Connects a machine to a node by a wire of its own, in the subnets `10.98.NUMBER.0/24` and
/// `fd98:NUMBER::/64`. The node has the first address, the machine the second and a default route.
pub(crate) fn attach_machine(node: &Namespace, number: u8) -> Namespace {
    let machine = Namespace::new();
    let link = format!("wire{number}");
    let path = machine.path();
    node.ip(&format!("link add {link} type veth peer name eth0 netns {path}"));
    for (end, link, host) in [(node, link.as_str(), 1), (&machine, "eth0", 2)] {
        end.ip(&format!("address add 10.98.{number}.{host}/24 dev {link}"));
        end.ip(&format!("address add fd98:{number}::{host}/64 dev {link} nodad"));
        end.ip(&format!("link set {link} up"));
    }
    machine.ip(&format!("route add default via 10.98.{number}.1"));
    machine.ip(&format!("route add default via fd98:{number}::1"));
    machine
}

fn read_sysctl(namespace: &Namespace, path: &str) -> String {
    let path = format!("/proc/sys/{path}");
    let value = namespace.inside(move || std::fs::read_to_string(&path).unwrap());
    value.trim().to_owned()
}

/// Routes packets for `address` directly to the bridge of the container's first network, like a
/// program with a raw socket.
fn send_to_bridge(container: &Namespace, address: IpAddr, bridge: Mac) {
    let mac = bridge.map(|byte| format!("{byte:02x}")).join(":");
    let length = if address.is_ipv4() { 32 } else { 128 };
    container.ip(&format!("route replace {address}/{length} dev eth0"));
    container.ip(&format!("neigh replace {address} lladdr {mac} dev eth0"));
}

/// Outsiders, nodes without tasks on the network, and containers cannot inject packets.
#[tokio::test]
async fn vxlan_packets_are_accepted_from_nodes_on_the_network_only() {
    if !has_namespaces() {
        return;
    }
    for underlay in [Underlay::Ipv4, Underlay::Ipv6] {
        let mut lab = Lab::with_nodes(3, underlay);
        let web = lab.add_overlay(&["10.0.1.0/24"], |_| {});
        let other_network = lab.add_overlay(&["10.0.2.0/24 fd00:2::/64"], |_| {});
        let internal = lab.add_overlay(&["10.0.3.0/24 fd00:3::/64"], |spec| spec.internal = true);
        let target = lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
        let local_outsider = lab.run_task(0, &[(other_network, "10.0.2.5/24 fd00:2::5/64")]).await;
        let on_internal = lab.run_task(0, &[(internal, "10.0.3.5/24 fd00:3::5/64")]).await;
        let member = lab.run_task(1, &[(web, &format!("{MEMBER}/24"))]).await;
        let remote_outsider = lab.run_task(1, &[(other_network, "10.0.2.6/24 fd00:2::6/64")]).await;
        lab.run_task(2, &[(other_network, "10.0.2.7/24 fd00:2::7/64")]).await;
        lab.await_all_converged().await;
        let vni = lab.networks[0].subnets[0].vni;
        let node = &lab.nodes[0].namespace;
        let to = SocketAddr::new(lab.nodes[0].data_path[0], VXLAN_PORT);
        let peer = SocketAddr::new(lab.nodes[1].data_path[0], 0);
        let socket = listen(lab.container(target), PORT);
        let injects = |from: &Namespace, source: SocketAddr, to: SocketAddr| {
            let payload = payload();
            send(from, source, to, vxlan_packet(vni, "10.0.1.5", payload));
            received(&socket, payload)
        };
        let member_injects = || injects(&lab.nodes[1].namespace, wildcard(to), to).then_some(());
        eventually("packet from a member", member_injects);
        assert!(!injects(&lab.nodes[2].namespace, wildcard(to), to), "no member");

        let stranger = attach_machine(node, 1);
        assert!(!injects(&stranger, wildcard(to), to), "a stranger");
        // With a member's address, through an interface outside the data path.
        let length = if to.is_ipv4() { 32 } else { 128 };
        stranger.ip(&format!("address add {}/{length} dev lo nodad", peer.ip()));
        assert!(!injects(&stranger, peer, to), "a forged member");
        // The kernel reassembles fragments after some of its hooks.
        stranger.ip("link set eth0 mtu 1280");
        assert!(!injects(&stranger, wildcard(to), to), "fragments");

        let local_container = lab.container(local_outsider);
        assert!(!injects(local_container, wildcard(to), to), "a container of the node");
        let gateway = local_container.ip("route show default");
        let gateway = gateway.split_ascii_whitespace().nth(2).unwrap();
        let gateway = socket_address(gateway, VXLAN_PORT);
        assert!(!injects(local_container, wildcard(gateway), gateway), "at its gateway");
        // These packets have the address of their node, which is a member.
        for container in [member, remote_outsider] {
            let remote_container = lab.container(container);
            assert!(!injects(remote_container, wildcard(to), to), "a container of a member");
        }
        let without_gateway = lab.container(on_internal);
        send_to_bridge(without_gateway, to.ip(), node_mac(FIRST_NODE_INDEX));
        assert!(!injects(without_gateway, wildcard(to), to), "a container without gateway");
        eventually("packet from a member", member_injects);
        lab.container(member).reaches(lab.container(target), ip("10.0.1.5")).unwrap();
    }
}

/// Containers reach the node only through their default gateway, and never its cluster ports.
#[tokio::test]
async fn containers_do_not_reach_the_node_through_overlays() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::DualStack);
    lab.add_overlay(&["10.0.9.0/24 fd00:9::/64"], |spec| spec.ingress = true);
    let ingress = lab.networks[0].id;
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"], |_| {});
    let internal = lab.add_overlay(&["10.0.2.0/24 fd00:2::/64"], |spec| spec.internal = true);
    let local = lab.add_network(NetworkDriver::Bridge, vec![], |spec| spec.internal = true);
    let addresses = "10.0.9.5/24 fd00:9::5/64";
    let published = lab.run_task(0, &[(ingress, addresses)]).await;
    let plain = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    let on_internal = lab.run_task(0, &[(internal, "10.0.2.5/24 fd00:2::5/64")]).await;
    let (bridged, sandbox) = lab.run_task_with_sandbox(0, &[(local, ANY_ADDRESS)]).await;
    lab.await_converged(0).await;
    let node = &lab.nodes[0].namespace;
    let behind_node = attach_machine(node, 1);
    let container = lab.container(plain);
    for address in &lab.nodes[0].data_path {
        let to = |port| SocketAddr::new(*address, port);
        eventually("packet to the gateway", || {
            datagram_arrives(container, node, to(PORT)).then_some(())
        });
        // The ports of gossip, WireGuard, mDNS and LLMNR.
        for port in [7946, 51820, 5353, 5355] {
            assert!(!datagram_arrives(container, node, to(port)), "{}", to(port));
        }
        let peer = lab.nodes[1].data_path[0];
        for address in [*address, peer] {
            // Nothing listens, so port 2376 refuses. Packets to the manager port 2377 are dropped.
            for (port, limit, result) in [
                (2376, TIMEOUT, ErrorKind::ConnectionRefused),
                (2377, SILENCE, ErrorKind::TimedOut),
            ] {
                let to = SocketAddr::new(address, port);
                let connect = move || TcpStream::connect_timeout(&to, limit).unwrap_err();
                assert_eq!(container.inside(connect).kind(), result, "{to}");
            }
        }
        let peer_gossip = SocketAddr::new(peer, 7946);
        assert!(!datagram_arrives(container, &lab.nodes[1].namespace, peer_gossip));
    }
    // Frames that are addressed directly to the first bridge reach neither the node nor beyond it.
    for position in [published, plain, on_internal, bridged] {
        let container = lab.container(position);
        let bridge = container.ip("-o link show eth0");
        for address in &lab.nodes[0].data_path {
            // The local network has no IPv6.
            if position == bridged && address.is_ipv6() {
                continue;
            }
            let outside = ip(if address.is_ipv4() { "10.98.1.2" } else { "fd98:1::2" });
            for (address, server) in [(*address, node), (outside, &behind_node)] {
                send_to_bridge(container, address, node_mac(FIRST_NODE_INDEX));
                let to = SocketAddr::new(address, PORT);
                assert!(!datagram_arrives(container, server, to), "{to} by {bridge}");
            }
        }
    }
    // The node reaches its containers and receives their responses.
    let own = sandbox.own_addresses()[0];
    node.reaches(lab.container(bridged), own).unwrap();
    for address in ["10.0.9.5", "fd00:9::5"] {
        node.reaches(lab.container(published), ip(address)).unwrap();
    }
}

fn index_of(namespace: &Namespace, interface: &str) -> u32 {
    let link = namespace.ip(&format!("-o link show {interface}"));
    link.split(':').next().unwrap().parse().unwrap()
}

/// Sends a router advertisement that offers the sender as default gateway.
fn advertise_router(container: &Namespace, interface: &str) {
    use rustix::net::{AddressFamily, SocketFlags, SocketType, ipproto, sockopt};
    let index = index_of(container, interface);
    container.inside(move || {
        let flags = SocketFlags::CLOEXEC;
        let family = AddressFamily::INET6;
        let socket =
            rustix::net::socket_with(family, SocketType::RAW, flags, Some(ipproto::ICMPV6))
                .unwrap();
        sockopt::set_ipv6_multicast_hops(&socket, 255).unwrap();
        // ICMPv6 type 134 with a hop limit of 64 and a router lifetime of 0x0708 (1800) seconds.
        let advertisement = [134, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0];
        let all = std::net::SocketAddrV6::new("ff02::1".parse().unwrap(), 0, 0, index);
        let sent =
            rustix::net::sendto(&socket, &advertisement, rustix::net::SendFlags::empty(), &all);
        sent.unwrap();
    });
}

/// CVE-2020-13401: a container must not become the node's gateway.
#[tokio::test]
async fn nodes_ignore_router_advertisements_of_containers() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::DualStack);
    let node = &lab.nodes[0].namespace;
    // A host with autoconfiguration still accepts its router after forwarding was enabled.
    let router = attach_machine(node, 1);
    node.set("net/ipv6/conf/wire1/accept_ra", "1").unwrap();
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"], |_| {});
    let local = lab.add_network(NetworkDriver::Bridge, vec![], |spec| spec.ipv6 = true);
    let on_overlay = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    let on_bridge = lab.run_task(0, &[(local, ANY_ADDRESS)]).await;
    lab.await_converged(0).await;
    let node = &lab.nodes[0].namespace;
    // `accept_ra` of the bridges is first our 0, then 2, as if another program had set it.
    for value in ["0", "2"] {
        for (container, interface) in
            [(on_overlay, "eth0"), (on_overlay, "eth1"), (on_bridge, "eth0")]
        {
            advertise_router(lab.container(container), interface);
        }
        let routes = eventually("route to the real router", || {
            advertise_router(&router, "eth0");
            let routes = node.ip("-6 route show default");
            routes.contains("dev wire1").then_some(routes)
        });
        assert!(!routes.contains("dev sw-"), "{value}: {routes}");
        for link in node.ip("-o link show type bridge").lines() {
            let name = link.split(": ").nth(1).unwrap();
            let path = format!("net/ipv6/conf/{name}/accept_ra");
            if value == "0" {
                assert_eq!(read_sysctl(node, &path), "0", "{name}");
            }
            node.set(&path, "2").unwrap();
        }
    }
    assert_eq!(read_sysctl(node, "net/ipv6/conf/default/accept_ra"), "1");
}

/// A container could answer name queries of the node.
#[tokio::test]
async fn nodes_send_no_multicast_queries_to_containers() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::DualStack);
    let local = lab.add_network(NetworkDriver::Bridge, vec![], |spec| spec.ipv6 = true);
    let (position, sandbox) = lab.run_task_with_sandbox(0, &[(local, ANY_ADDRESS)]).await;
    lab.await_converged(0).await;
    let node = &lab.nodes[0].namespace;
    let container = lab.container(position);
    let links = node.ip("-o link show type bridge");
    let bridge = links.split(": ").nth(1).unwrap();
    node.ip(&format!("route add 224.0.0.0/4 dev {bridge}"));
    let IpAddr::V4(own) = sandbox.own_addresses()[0] else { panic!("IPv4 comes first") };
    let container_index = index_of(container, "eth0");
    let bridge_index = index_of(node, bridge);
    // For each family: an unrelated group, then those of mDNS and LLMNR.
    for (group, is_delivered) in [
        ("224.0.0.250", true),
        ("224.0.0.251", false),
        ("224.0.0.252", false),
        ("ff02::fa", true),
        ("ff02::fb", false),
        ("ff02::1:3", false),
    ] {
        let socket = listen(container, PORT);
        let to = match ip(group) {
            IpAddr::V4(group) => {
                socket.join_multicast_v4(&group, &own).unwrap();
                SocketAddr::new(group.into(), PORT)
            }
            IpAddr::V6(group) => {
                socket.join_multicast_v6(&group, container_index).unwrap();
                std::net::SocketAddrV6::new(group, PORT, 0, bridge_index).into()
            }
        };
        let is_received = || {
            let payload = payload();
            send(node, wildcard(to), to, payload.to_be_bytes().to_vec());
            received(&socket, payload)
        };
        if is_delivered {
            eventually(group, || is_received().then_some(()));
        } else {
            assert!(!is_received(), "{group}");
        }
    }
}

/// The node forwards packets of its containers, and others only if the administrator enabled it.
#[tokio::test]
async fn nodes_do_not_route_for_others() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::DualStack);
    let node = &lab.nodes[0].namespace;
    let outside = attach_machine(node, 1);
    let behind = attach_machine(node, 2);
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"], |_| {});
    let container = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    lab.await_converged(0).await;
    let node = &lab.nodes[0].namespace;
    let addresses = ["10.98.2.2", "fd98:2::2"].map(ip);
    let reaches = |address: &IpAddr| outside.reaches(&behind, *address).is_ok();
    for address in &addresses {
        let container = lab.container(container);
        container.reaches(&behind, *address).unwrap();
        assert!(!reaches(address), "{address} through the node");
    }
    // The administrator enables it for two interfaces, then for all.
    for interface in ["wire1", "wire2"] {
        assert!(!reaches(&addresses[0]), "before {interface}");
        node.set(&format!("net/ipv4/conf/{interface}/forwarding"), "1").unwrap();
    }
    eventually("forwarding for others", || reaches(&addresses[0]).then_some(()));
    assert!(!reaches(&addresses[1]));
    node.set("net/ipv4/ip_forward", "1").unwrap();
    node.set("net/ipv6/conf/all/forwarding", "1").unwrap();
    for address in &addresses {
        eventually("forwarding for others", || reaches(address).then_some(()));
    }
    // After the administrator disables it, containers still have access.
    node.set("net/ipv4/ip_forward", "0").unwrap();
    node.set("net/ipv6/conf/all/forwarding", "0").unwrap();
    for address in &addresses {
        let container = lab.container(container);
        eventually("way out", || container.reaches(&behind, *address).ok());
        assert!(!reaches(address), "{address} through the node");
    }
}
