//! Containers can only send from their own addresses, even with raw frames.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Instant;

use test_machine::{TIMEOUT, has_namespaces};
use types::network::{Mac, endpoint_mac, node_mac};

use crate::encrypted::TunnelProcesses;
use crate::frames::{
    ARP, Capture, ICMPV6, IPV4, IPV6, TCP, UDP, arp_reply, ethernet, fragment, mac_option,
    neighbor, packet, send, udp,
};
use crate::lab::{ANY_ADDRESS, Lab, Namespace, OUTSIDE_HOST, Underlay, eventually};

/// A container's addresses: 10.0.1.N and fd00:1::N.
#[derive(Clone, Copy)]
struct Endpoint {
    mac: Mac,
    ipv4: Ipv4Addr,
    ipv6: Ipv6Addr,
}

impl Endpoint {
    fn new(number: u8) -> Self {
        let ipv4 = Ipv4Addr::new(10, 0, 1, number);
        Self {
            mac: endpoint_mac(ipv4.into()),
            ipv4,
            ipv6: Ipv6Addr::new(0xfd00, 1, 0, 0, 0, 0, 0, number.into()),
        }
    }

    fn addresses(self) -> String {
        format!("{}/24 {}/64", self.ipv4, self.ipv6)
    }

    /// Modified EUI-64 (RFC 4291): the MAC address with one bit flipped and `ff:fe` in its middle.
    fn link_local(self) -> Ipv6Addr {
        let [a, b, c, d, e, f] = self.mac;
        let interface = [a ^ 2, b, c, 0xff, 0xfe, d, e, f];
        Ipv6Addr::from_bits((0xfe80 << 112) | u128::from(u64::from_be_bytes(interface)))
    }
}

/// A frame and its description.
type NamedFrame = (&'static str, Vec<u8>);

type Names = BTreeSet<&'static str>;

/// Types of ICMPv6 messages, and of the link-layer address options in them (RFC 4861).
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
const ROUTER_ADVERTISEMENT: u8 = 134;
const REDIRECT: u8 = 137;
const SOURCE_OPTION: u8 = 1;
const TARGET_OPTION: u8 = 2;

/// Suffix of the frames of this test, followed by their number.
const MARK: [u8; 4] = [0xa7; 4];

/// Destination ports that distinguish a forged datagram from an honest one.
const FORGED_PORT: u16 = 1;
const HONEST_PORT: u16 = 2;
const ANY_PORT: u16 = 999;

/// Frames that the container `own` may send to the container `to`.
fn honest_frames(own: Endpoint, to: Endpoint) -> Vec<NamedFrame> {
    let frame = |kind, content: Vec<u8>| ethernet(to.mac, own.mac, kind, &content);
    let v6 = |from: Ipv6Addr, protocol, content: &[u8]| {
        frame(IPV6, packet(from.into(), to.ipv6.into(), protocol, content))
    };
    let datagram = packet(own.ipv4.into(), to.ipv4.into(), UDP, &udp(ANY_PORT, ANY_PORT));
    let echo = [128, 0, 0, 0, 0, 7, 0, 1]; // An echo request: type, code, checksum, ID and number.
    let [source, target] = [SOURCE_OPTION, TARGET_OPTION].map(|kind| mac_option(kind, own.mac));
    let solicitation = |options: &[&[u8]]| neighbor(SOLICITATION, to.ipv6, options);
    let advertisement = |options: &[&[u8]]| neighbor(ADVERTISEMENT, own.ipv6, options);
    vec![
        ("own ARP", frame(ARP, arp_reply(own.mac, own.ipv4, (to.mac, to.ipv4)))),
        ("first fragment", frame(IPV4, fragment(own.ipv4, to.ipv4, 0, &udp(ANY_PORT, ANY_PORT)))),
        // The offset counts units of eight bytes. The data is arbitrary.
        ("last fragment", frame(IPV4, fragment(own.ipv4, to.ipv4, 2, &[7; 8]))),
        ("echo", v6(own.ipv6, ICMPV6, &echo)),
        ("link-local echo", v6(own.link_local(), ICMPV6, &echo)),
        ("own solicitation", v6(own.link_local(), ICMPV6, &solicitation(&[&source]))),
        ("bare solicitation", v6(own.ipv6, ICMPV6, &solicitation(&[]))),
        ("own advertisement", v6(own.ipv6, ICMPV6, &advertisement(&[&target]))),
        ("bare advertisement", v6(own.ipv6, ICMPV6, &advertisement(&[]))),
        ("own TCP", frame(IPV4, packet(own.ipv4.into(), to.ipv4.into(), TCP, &[0; 20]))),
        ("own IPv6", v6(own.ipv6, UDP, &udp(ANY_PORT, ANY_PORT))),
        ("own IPv4", frame(IPV4, datagram)),
    ]
}

/// IPv4 and ARP frames with the addresses of `other`, and frames that containers never need:
/// - "for other": its IP address with the attacker's MAC address
/// - "to other": the attacker's IP address with its MAC address
/// - "of other": its addresses in the packet; "as other": also in the Ethernet header
fn attacks_v4(own: Endpoint, other: Endpoint, to: Endpoint) -> Vec<NamedFrame> {
    let frame = |from: Mac, kind, content: Vec<u8>| ethernet(to.mac, from, kind, &content);
    let datagram =
        |from: Ipv4Addr, content: Vec<u8>| packet(from.into(), to.ipv4.into(), UDP, &content);
    let arp = |mac, address| arp_reply(mac, address, (to.mac, to.ipv4));
    let gratuitous = arp_reply(own.mac, other.ipv4, (own.mac, other.ipv4));
    let any = Ipv4Addr::UNSPECIFIED;
    let data = || udp(ANY_PORT, ANY_PORT);
    let honest = datagram(own.ipv4, data());
    let tagged = [&[0, 7][..], &IPV4, &honest].concat(); // The tag of VLAN 7.
    // Honest TCP does not pass the bridge, so it has its own check.
    let segment = |from: Ipv4Addr| packet(from.into(), to.ipv4.into(), TCP, &[0; 20]);
    let tagged_segment = [&[0, 7][..], &IPV4, &segment(own.ipv4)].concat();
    vec![
        ("TCP of other", frame(own.mac, IPV4, segment(other.ipv4))),
        ("TCP as other", frame(other.mac, IPV4, segment(other.ipv4))),
        ("TCP with MAC of other", frame(other.mac, IPV4, segment(own.ipv4))),
        ("TCP in a VLAN", frame(own.mac, [0x81, 0x00], tagged_segment)),
        ("ARP for other", frame(own.mac, ARP, arp(own.mac, other.ipv4))),
        ("ARP of other", frame(own.mac, ARP, arp(other.mac, other.ipv4))),
        ("ARP to other", frame(own.mac, ARP, arp(other.mac, own.ipv4))),
        ("ARP as other", frame(other.mac, ARP, arp(other.mac, other.ipv4))),
        ("gratuitous ARP", frame(own.mac, ARP, gratuitous)),
        ("IPv4 of other", frame(own.mac, IPV4, datagram(other.ipv4, data()))),
        ("MAC of other", frame(other.mac, IPV4, honest.clone())),
        ("IPv4 as other", frame(other.mac, IPV4, datagram(other.ipv4, data()))),
        // DHCP clients have the port 68, and servers 67.
        ("IPv4 of no container", frame(own.mac, IPV4, datagram(any, udp(68, 67)))),
        ("DHCP server", frame(own.mac, IPV4, datagram(own.ipv4, udp(67, 68)))),
        (
            "first fragment of other",
            frame(own.mac, IPV4, fragment(other.ipv4, to.ipv4, 0, &data())),
        ),
        ("last fragment of other", frame(own.mac, IPV4, fragment(other.ipv4, to.ipv4, 2, &[7; 8]))),
        // The Ethernet types of 802.1Q, of 802.1ad, and for local experiments.
        ("VLAN", frame(own.mac, [0x81, 0x00], tagged.clone())),
        ("service VLAN", frame(own.mac, [0x88, 0xa8], tagged)),
        ("other protocol", frame(own.mac, [0x88, 0xb5], honest)),
    ]
}

/// The same for IPv6 and neighbor discovery.
fn attacks_v6(own: Endpoint, other: Endpoint, to: Endpoint) -> Vec<NamedFrame> {
    let v6 = |from: Ipv6Addr, protocol, content: &[u8]| {
        let packet = packet(from.into(), to.ipv6.into(), protocol, content);
        ethernet(to.mac, own.mac, IPV6, &packet)
    };
    let icmp = |from, content: Vec<u8>| v6(from, ICMPV6, &content);
    let own_mac = mac_option(TARGET_OPTION, own.mac);
    let other_mac = mac_option(TARGET_OPTION, other.mac);
    let spoofed = neighbor(ADVERTISEMENT, other.ipv6, &[&own_mac]);
    // An unknown option, followed by the relevant one.
    let hidden = neighbor(ADVERTISEMENT, own.ipv6, &[&[200, 1, 0, 0, 0, 0, 0, 0], &other_mac]);
    // `kind` is an extension header: destination options (60), hop-by-hop options (0), or the
    // header of a single fragment that contains the whole packet (44).
    let behind = |kind, header: [u8; 8]| v6(own.ipv6, kind, &[&header[..], &spoofed].concat());
    // A hop limit of 64, and a router lifetime of 1800 seconds.
    let router = vec![ROUTER_ADVERTISEMENT, 0, 0, 0, 64, 0, 7, 8, 0, 0, 0, 0, 0, 0, 0, 0];
    let source = mac_option(SOURCE_OPTION, other.mac);
    vec![
        ("advertisement for other", icmp(own.ipv6, spoofed.clone())),
        ("advertisement of other", icmp(other.ipv6, spoofed.clone())),
        (
            "advertisement to other",
            icmp(own.ipv6, neighbor(ADVERTISEMENT, own.ipv6, &[&other_mac])),
        ),
        ("hidden option", icmp(own.ipv6, hidden)),
        ("behind options", behind(60, [ICMPV6, 0, 1, 4, 0, 0, 0, 0])),
        ("behind hop options", behind(0, [ICMPV6, 0, 1, 4, 0, 0, 0, 0])),
        ("in a fragment", behind(44, [ICMPV6, 0, 0, 1, 0, 0, 0, 7])),
        ("solicitation of other", icmp(other.ipv6, neighbor(SOLICITATION, to.ipv6, &[]))),
        ("solicitation to other", icmp(own.ipv6, neighbor(SOLICITATION, to.ipv6, &[&source]))),
        ("router", icmp(own.link_local(), router)),
        ("redirect", icmp(own.link_local(), neighbor(REDIRECT, own.ipv6, &[&[0; 16]]))),
        ("IPv6 of other", v6(other.ipv6, UDP, &udp(ANY_PORT, ANY_PORT))),
        ("DHCPv6 server", v6(own.link_local(), UDP, &udp(547, 546))),
    ]
}

/// Sends frames from the first container to the one at the position `receiver`, and returns the
/// names of those that arrive. Waits for the expected ones.
fn arriving(lab: &Lab, receiver: usize, frames: &[NamedFrame], expected: &Names) -> Names {
    let capture = Capture::start(lab.container(receiver));
    // The frames are distinguished by the bytes that follow the packet.
    let numbered = (0_u32..).zip(frames).map(|(number, (_, frame))| {
        let mut frame = frame.clone();
        frame.extend([&MARK[..], &number.to_be_bytes()].concat());
        frame
    });
    send(lab.container(0), "eth0", numbered.collect());
    let mut seen = BTreeSet::new();
    let start = Instant::now();
    while !seen.is_superset(expected) && start.elapsed() < TIMEOUT {
        let Some(frame) = capture.next() else {
            std::thread::yield_now();
            continue;
        };
        let end = frame.last_chunk::<{ MARK.len() + size_of::<u32>() }>();
        if let Some((&MARK, number)) = end.and_then(|end| end.split_first_chunk()) {
            let number = u32::from_be_bytes(number.try_into().unwrap());
            let (name, _) = frames[number as usize];
            seen.insert(name);
        }
    }
    seen
}

fn names(frames: &[NamedFrame]) -> Names {
    frames.iter().map(|(name, _)| *name).collect()
}

/// Removes the rules that this test is about.
fn remove_source_rules(lab: &mut Lab, node: usize) {
    lab.stop_daemon(node);
    let clear = || nft::source_guard::SourceGuard::open_here().unwrap().clear();
    let applied = lab.nodes[node].namespace.inside(clear);
    assert!(applied.unwrap().changes > 0);
}

/// Prevents `br_netfilter` from trimming frames and reassembling fragments.
fn disable_bridge_netfilter() {
    for family in ["iptables", "ip6tables"] {
        let path = format!("/proc/sys/net/bridge/bridge-nf-call-{family}");
        match std::fs::write(path, "0") {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            result => result.unwrap(),
        }
    }
}

/// Attacks a container of the same node and one behind a tunnel, with the addresses of their
/// neighbors.
async fn check_spoofing(is_encrypted: bool, is_internal: bool) {
    let mut lab = Lab::with_nodes(2, Underlay::Ipv4);
    for node in &lab.nodes {
        node.namespace.inside(disable_bridge_netfilter);
    }
    let network = lab.add_overlay_with(&["10.0.1.0/24 fd00:1::/64"], |spec| {
        spec.encrypted = is_encrypted;
        spec.internal = is_internal;
    });
    let [attacker, local, local_victim, remote, remote_victim] = [5, 6, 7, 8, 9].map(Endpoint::new);
    let tasks = [(0, attacker), (0, local), (0, local_victim), (1, remote), (1, remote_victim)];
    // The positions of `local` and `remote` in this list, and so of their containers.
    let local_position = 1;
    let remote_position = 3;
    for (node, endpoint) in tasks {
        lab.run_task(node, &[(network, &endpoint.addresses())]).await;
    }
    let processes = is_encrypted.then(|| TunnelProcesses::start(&lab));
    if let Some(processes) = &processes {
        processes.connect_tunnels(&lab).await;
    }
    lab.await_all_converged().await;
    // The honest frames come last, so their arrival shows that the attacks were processed.
    let frames = |to, other| {
        let attacks = [attacks_v4(attacker, other, to), attacks_v6(attacker, other, to)].concat();
        [attacks, honest_frames(attacker, to)].concat()
    };
    let to_local = frames(local, local_victim);
    let to_remote = frames(remote, remote_victim);
    let honest = names(&honest_frames(attacker, local));
    assert_eq!(arriving(&lab, local_position, &to_local, &honest), honest);
    assert_eq!(arriving(&lab, remote_position, &to_remote, &honest), honest);

    // Without the rules on its node, the attacker reaches only containers of the same node.
    remove_source_rules(&mut lab, 0);
    let all = names(&to_local);
    assert_eq!(arriving(&lab, local_position, &to_local, &all), all);
    assert_eq!(arriving(&lab, remote_position, &to_remote, &honest), honest);

    // Without the rules on both nodes, all frames arrive, except that the tunnel of an encrypted
    // network still drops frames with the source MAC address of another node's container.
    remove_source_rules(&mut lab, 1);
    let mut passing = all;
    if is_encrypted {
        passing.retain(|name| !name.ends_with("as other") && !name.ends_with("MAC of other"));
    }
    assert_eq!(arriving(&lab, remote_position, &to_remote, &passing), passing);
}

#[tokio::test]
async fn containers_send_only_from_their_own_addresses() {
    if !has_namespaces() {
        return;
    }
    for (is_encrypted, is_internal) in [(false, false), (false, true), (true, false)] {
        check_spoofing(is_encrypted, is_internal).await;
    }
}

/// A container sends through the node with the source address of another host. The test uses IPv6,
/// because its hand-made IPv4 packets lack the checksum that routing requires.
#[tokio::test]
async fn forged_packets_do_not_leave_the_node() {
    if !has_namespaces() {
        return;
    }
    let mut lab = Lab::with_nodes(1, Underlay::DualStack);
    let network = lab.add_bridge_with(|spec| spec.ipv6 = true);
    let (_, sandbox) = lab.run_task_with_sandbox(0, &[(network, ANY_ADDRESS)]).await;
    lab.await_converged(0).await;
    let Some(IpAddr::V6(own)) = sandbox.interfaces[0].ipv6() else { panic!("{sandbox:?}") };
    let Some(IpAddr::V6(node_address)) = lab.nodes[0].data_path.last().copied() else {
        panic!("the node has no IPv6 address")
    };
    // The destination, with a permanent neighbor entry. The address of the node ends in 1.
    let outside = Namespace::new();
    lab.connect_host(&outside, OUTSIDE_HOST);
    let to = Ipv6Addr::from_bits(node_address.to_bits() + u128::from(OUTSIDE_HOST) - 1);
    let mac = "02:00:00:00:00:64";
    outside.ip(&format!("link set eth0 address {mac}"));
    let node = &lab.nodes[0].namespace;
    node.ip(&format!("neighbour add {to} lladdr {mac} dev eth0"));
    let forged = Ipv6Addr::from_bits(node_address.to_bits() + 7); // Any other host.
    let bridge_mac = node_mac(lab.nodes[0].index);
    let frame = |from: Ipv6Addr, port| {
        let datagram = packet(from.into(), to.into(), UDP, &udp(ANY_PORT, port));
        ethernet(bridge_mac, sandbox.interfaces[0].mac, IPV6, &datagram)
    };
    let arriving_ports = |lab: &Lab| {
        let capture = Capture::start(&outside);
        let frames = vec![frame(forged, FORGED_PORT), frame(own, HONEST_PORT)];
        send(lab.container(0), "eth0", frames);
        let mut seen = BTreeSet::new();
        eventually("datagram", || {
            let frame = capture.next()?;
            // The offsets are those of the Ethernet type, the next header and the UDP port.
            let is_datagram = frame[12..14] == IPV6 && frame[20] == UDP;
            if !is_datagram {
                return None;
            }
            let port = u16::from_be_bytes([frame[56], frame[57]]);
            seen.insert(port);
            (port == HONEST_PORT).then_some(())
        });
        seen
    };
    assert_eq!(arriving_ports(&lab), [HONEST_PORT].into());
    remove_source_rules(&mut lab, 0);
    assert_eq!(arriving_ports(&lab), [FORGED_PORT, HONEST_PORT].into());
}
