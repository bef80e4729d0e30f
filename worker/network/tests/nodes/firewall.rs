//! The daemon's own filter rules: blocked and permitted traffic of containers and outsiders.

use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use test_machine::{TIMEOUT, has_namespaces, uninterrupted};
use types::network::{
    GOSSIP_PORT, MANAGER_PORT_DEFAULT, Mac, WIREGUARD_PORT_DEFAULT, endpoint_mac, node_mac,
};

use crate::lab::{ANY_ADDRESS, Lab, Namespace, Underlay, eventually, ip, link_name};

const VXLAN_PORT: u16 = 4789;
/// The `index` of the first node, which determines the MAC address of its bridges.
const FIRST_NODE_INDEX: u32 = 1;

/// Time after which a packet counts as dropped. A busy machine may need longer to deliver it, so
/// attempts that must succeed are repeated.
const SILENCE: Duration = Duration::from_millis(200);

/// A port on which no program of a node listens.
const PORT: u16 = 9999;

/// A container on another node, which shares the network into which the tests inject packets.
const REMOTE_CONTAINER: &str = "10.0.1.6";

/// The unspecified address of a family, with any port.
pub(crate) fn any_source(same_family: SocketAddr) -> SocketAddr {
    SocketAddr::new(types::network::unspecified(same_family.ip()), 0)
}

/// Listens for datagrams in a namespace.
pub(crate) fn listen(namespace: &Namespace, port: u16) -> UdpSocket {
    // The port can still be in use: a program that another test starts holds its socket until exec.
    let bind = || namespace.inside(move || UdpSocket::bind(("::", port)).ok());
    let socket = eventually("free port", bind);
    socket.set_read_timeout(Some(SILENCE)).unwrap();
    socket
}

/// Returns a payload that differs from those of earlier datagrams, which may arrive late.
fn next_payload() -> u16 {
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
    let payload = next_payload();
    send(from, any_source(to), to, payload.to_be_bytes().to_vec());
    received(&socket, payload)
}

/// The header of a packet with a UDP datagram of this length.
fn ipv4_header(from: Ipv4Addr, to: Ipv4Addr, udp_length: u16) -> Vec<u8> {
    let header_bytes = 20;
    let [high, low] = u16::to_be_bytes(udp_length + header_bytes);
    // Version and header length, total length, no fragmentation, TTL 64, protocol, checksum.
    let start = [0x45, 0, high, low, 0, 0, 0, 0, 64, crate::frames::UDP, 0, 0];
    let mut header = [&start[..], &from.octets(), &to.octets()].concat();
    let sum: u32 = header.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
    let checksum = !u16::try_from((sum & 0xffff) + (sum >> 16)).unwrap();
    header[10..12].copy_from_slice(&checksum.to_be_bytes());
    header
}

/// A VXLAN packet that carries a datagram to port [`PORT`] of a container.
fn vxlan_packet(vni: u32, container: &str, payload: u16) -> Vec<u8> {
    let IpAddr::V4(to) = ip(container) else { panic!("{container} is not an IPv4 address") };
    // 1300 bytes are long enough to be sent as fragments.
    let data = payload.to_be_bytes().repeat(650);
    let udp_header_bytes = 8;
    let udp_length = u16::try_from(data.len()).unwrap() + udp_header_bytes;
    // The node only accepts source addresses of containers on the network.
    let from: Ipv4Addr = REMOTE_CONTAINER.parse().unwrap();
    let header = ipv4_header(from, to, udp_length);
    // The headers of VXLAN, Ethernet (type 0x0800), IP and UDP, and the payload.
    let mut bytes = vec![8, 0, 0, 0];
    bytes.extend_from_slice(&(vni << 8).to_be_bytes());
    bytes.extend_from_slice(&endpoint_mac(to.into()));
    bytes.extend_from_slice(&endpoint_mac(from.into()));
    bytes.extend_from_slice(&[8, 0]);
    bytes.extend_from_slice(&header);
    for number in [PORT, PORT, udp_length, 0] {
        bytes.extend_from_slice(&number.to_be_bytes());
    }
    bytes.extend_from_slice(&data);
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
    container.ip(&format!("route replace {} dev eth0", ipnet::IpNet::from(address)));
    container.ip(&format!("neigh replace {address} lladdr {mac} dev eth0"));
}

/// A "member" is a node with a task on the network. Others and containers cannot inject packets.
#[tokio::test]
async fn vxlan_packets_are_accepted_from_nodes_on_the_network_only() {
    if !has_namespaces() {
        return;
    }
    for underlay in [Underlay::Ipv4, Underlay::Ipv6] {
        let mut lab = Lab::with_nodes(3, underlay);
        let web = lab.add_overlay(&["10.0.1.0/24"]);
        let other_network = lab.add_overlay(&["10.0.2.0/24 fd00:2::/64"]);
        let internal =
            lab.add_overlay_with(&["10.0.3.0/24 fd00:3::/64"], |spec| spec.internal = true);
        let target = lab.run_task(0, &[(web, "10.0.1.5/24")]).await;
        let local_outsider = lab.run_task(0, &[(other_network, "10.0.2.5/24 fd00:2::5/64")]).await;
        let on_internal = lab.run_task(0, &[(internal, "10.0.3.5/24 fd00:3::5/64")]).await;
        let remote_task = lab.run_task(1, &[(web, &format!("{REMOTE_CONTAINER}/24"))]).await;
        let remote_outsider = lab.run_task(1, &[(other_network, "10.0.2.6/24 fd00:2::6/64")]).await;
        lab.run_task(2, &[(other_network, "10.0.2.7/24 fd00:2::7/64")]).await;
        lab.await_all_converged().await;
        let vni = lab.networks[0].subnets[0].vni;
        let node = &lab.nodes[0].namespace;
        let to = SocketAddr::new(lab.nodes[0].address(), VXLAN_PORT);
        let peer = SocketAddr::new(lab.nodes[1].address(), 0);
        let socket = listen(lab.container(target), PORT);
        let injects = |from: &Namespace, source: SocketAddr, to: SocketAddr| {
            let payload = next_payload();
            send(from, source, to, vxlan_packet(vni, "10.0.1.5", payload));
            received(&socket, payload)
        };
        let member_injects = || injects(&lab.nodes[1].namespace, any_source(to), to).then_some(());
        eventually("packet from a member", member_injects);
        assert!(!injects(&lab.nodes[2].namespace, any_source(to), to), "no member");

        let stranger = attach_machine(node, 1);
        assert!(!injects(&stranger, any_source(to), to), "a stranger");
        // With a member's address, through an interface outside the data path.
        stranger.ip(&format!("address add {} dev lo nodad", ipnet::IpNet::from(peer.ip())));
        assert!(!injects(&stranger, peer, to), "a forged member");
        // The kernel reassembles fragments after some of its hooks.
        stranger.ip("link set eth0 mtu 1280");
        assert!(!injects(&stranger, any_source(to), to), "fragments");

        let local_container = lab.container(local_outsider);
        assert!(!injects(local_container, any_source(to), to), "a container of the node");
        let gateway = SocketAddr::new(ip(&local_container.default_gateway()), VXLAN_PORT);
        assert!(!injects(local_container, any_source(gateway), gateway), "at its gateway");
        // These packets have the address of their node, which is a member.
        for container in [remote_task, remote_outsider] {
            let remote_container = lab.container(container);
            assert!(!injects(remote_container, any_source(to), to), "a container of a member");
        }
        let without_gateway = lab.container(on_internal);
        send_to_bridge(without_gateway, to.ip(), node_mac(FIRST_NODE_INDEX));
        assert!(!injects(without_gateway, any_source(to), to), "a container without gateway");
        eventually("packet from a member", member_injects);
        lab.container(remote_task).reaches(lab.container(target), ip("10.0.1.5")).unwrap();
    }
}

/// Containers reach the node only through their default gateway, and never its cluster ports.
#[tokio::test]
async fn containers_do_not_reach_the_node_through_overlays() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(2, Underlay::DualStack);
    let ingress = lab.add_overlay_with(&["10.0.9.0/24 fd00:9::/64"], |spec| spec.ingress = true);
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"]);
    let internal = lab.add_overlay_with(&["10.0.2.0/24 fd00:2::/64"], |spec| spec.internal = true);
    let local = lab.add_bridge_with(|spec| spec.internal = true);
    let published = lab.run_task(0, &[(ingress, "10.0.9.5/24 fd00:9::5/64")]).await;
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
        // The last two are the ports of mDNS and LLMNR.
        for port in [GOSSIP_PORT, WIREGUARD_PORT_DEFAULT, 5353, 5355] {
            assert!(!datagram_arrives(container, node, to(port)), "{}", to(port));
        }
        let peer = lab.nodes[1].address();
        for node_address in [*address, peer] {
            // Nothing listens, so another port refuses. Packets to the manager port are dropped.
            for (port, limit, result) in [
                (MANAGER_PORT_DEFAULT - 1, TIMEOUT, ErrorKind::ConnectionRefused),
                (MANAGER_PORT_DEFAULT, SILENCE, ErrorKind::TimedOut),
            ] {
                let to = SocketAddr::new(node_address, port);
                let connect = move || TcpStream::connect_timeout(&to, limit).unwrap_err();
                assert_eq!(container.inside(connect).kind(), result, "{to}");
            }
        }
        let peer_gossip = SocketAddr::new(peer, GOSSIP_PORT);
        assert!(!datagram_arrives(container, &lab.nodes[1].namespace, peer_gossip));
    }
    // Frames addressed directly to the bridge behind `eth0` reach neither the node nor beyond it.
    for position in [published, plain, on_internal, bridged] {
        let container = lab.container(position);
        let interface = container.ip("-o link show eth0");
        for address in &lab.nodes[0].data_path {
            // The local network has no IPv6.
            if position == bridged && address.is_ipv6() {
                continue;
            }
            let outside = ip(if address.is_ipv4() { "10.98.1.2" } else { "fd98:1::2" });
            for (target, server) in [(*address, node), (outside, &behind_node)] {
                send_to_bridge(container, target, node_mac(FIRST_NODE_INDEX));
                let to = SocketAddr::new(target, PORT);
                assert!(!datagram_arrives(container, server, to), "{to} by {interface}");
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

/// The number at the start of a line like `2: eth0: <UP>`.
fn index_of(namespace: &Namespace, interface: &str) -> u32 {
    let link = namespace.ip(&format!("-o link show {interface}"));
    link.split(':').next().unwrap().parse().unwrap()
}

/// Sends a router advertisement that offers the sender as default gateway.
fn advertise_router(container: &Namespace, interface: &str) {
    use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, ipproto, sockopt};
    let index = index_of(container, interface);
    container.inside(move || {
        let family = AddressFamily::INET6;
        let icmp = Some(ipproto::ICMPV6);
        let socket =
            rustix::net::socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, icmp).unwrap();
        sockopt::set_ipv6_multicast_hops(&socket, 255).unwrap(); // Receivers require this.
        // ICMPv6 type 134 with a hop limit of 64 and a router lifetime of 0x0708 (1800) seconds.
        let advertisement = [134, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0];
        let all = std::net::SocketAddrV6::new("ff02::1".parse().unwrap(), 0, 0, index);
        rustix::net::sendto(&socket, &advertisement, SendFlags::empty(), &all).unwrap();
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
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"]);
    let local = lab.add_bridge_with(|spec| spec.ipv6 = true);
    let on_overlay = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    let on_bridge = lab.run_task(0, &[(local, ANY_ADDRESS)]).await;
    lab.await_converged(0).await;
    let node = &lab.nodes[0].namespace;
    // In the first round, the bridges have our `accept_ra` of 0. In the second they have 2, as if
    // another program had set it, so only the packet filter protects the node.
    for is_first_round in [true, false] {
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
        assert!(!routes.contains("dev sw-"), "first round {is_first_round}: {routes}");
        for link in node.ip("-o link show type bridge").lines() {
            let name = link_name(link);
            let path = format!("net/ipv6/conf/{name}/accept_ra");
            if is_first_round {
                assert_eq!(read_sysctl(node, &path), "0", "{name}");
            }
            node.set(&path, "2").unwrap();
        }
    }
    assert_eq!(read_sysctl(node, "net/ipv6/conf/default/accept_ra"), "1", "other links");
}

/// A container could answer name queries of the node.
#[tokio::test]
async fn nodes_send_no_multicast_queries_to_containers() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::DualStack);
    let local = lab.add_bridge_with(|spec| spec.ipv6 = true);
    let (position, sandbox) = lab.run_task_with_sandbox(0, &[(local, ANY_ADDRESS)]).await;
    lab.await_converged(0).await;
    let node = &lab.nodes[0].namespace;
    let container = lab.container(position);
    let links = node.ip("-o link show type bridge");
    let bridge = link_name(&links);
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
            let payload = next_payload();
            send(node, any_source(to), to, payload.to_be_bytes().to_vec());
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
    let web = lab.add_overlay(&["10.0.1.0/24 fd00:1::/64"]);
    let position = lab.run_task(0, &[(web, "10.0.1.5/24 fd00:1::5/64")]).await;
    lab.await_converged(0).await;
    let node = &lab.nodes[0].namespace;
    let addresses = ["10.98.2.2", "fd98:2::2"].map(ip);
    let [ipv4, ipv6] = &addresses;
    let reaches = |address: &IpAddr| outside.reaches(&behind, *address).is_ok();
    for address in &addresses {
        let container = lab.container(position);
        container.reaches(&behind, *address).unwrap();
        assert!(!reaches(address), "{address} through the node");
    }
    // The administrator enables it for two interfaces, then for all.
    for interface in ["wire1", "wire2"] {
        assert!(!reaches(ipv4), "before {interface}");
        node.set(&format!("net/ipv4/conf/{interface}/forwarding"), "1").unwrap();
    }
    eventually("forwarding for others", || reaches(ipv4).then_some(()));
    assert!(!reaches(ipv6));
    node.set("net/ipv4/ip_forward", "1").unwrap();
    node.set("net/ipv6/conf/all/forwarding", "1").unwrap();
    for address in &addresses {
        eventually("forwarding for others", || reaches(address).then_some(()));
    }
    // After the administrator disables it, containers still have access.
    node.set("net/ipv4/ip_forward", "0").unwrap();
    node.set("net/ipv6/conf/all/forwarding", "0").unwrap();
    for address in &addresses {
        let container = lab.container(position);
        eventually("way out", || container.reaches(&behind, *address).ok());
        assert!(!reaches(address), "{address} through the node");
    }
}
