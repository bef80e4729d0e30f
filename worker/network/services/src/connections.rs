//! Checks for `swarmctl doctor` which ports work between nodes, and the node's firewall and
//! network card. TCP ports are checked by connecting, and UDP ports with probes.
//!
//! All nodes probe at the same time, and report the probes that they do not receive. A raw socket
//! receives those that the firewall has accepted, even on ports that the kernel serves (VXLAN).
//!
//! ```text
//! every 200 ms for 5 s   a short probe to each UDP port, and one of the full MTU to VXLAN's port
//! no probe from B        this node reports the path from B to that port as blocked
//! only short probes      this node reports that path with the size of the missing packets
//! ```
//!
//! In a mesh, one connection through the tunnel to each node replaces the probes. Only a port
//! that the tunnels do not use yet is probed there, at the managers.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use background::blocking;
use datapath_client::Datapath;
use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, future};
use network::wireguard::Wireguard;
use rustix::net::{
    AddressFamily, RecvFlags, SocketFlags, SocketType, ipproto, recv, socket_with, sockopt,
};
use types::NodeId;
use types::endpoint_table::EndpointTable;
use types::finding::{Check, Finding};
use types::host_check::{BlockedPath, CheckedNode, HostCheck, HostCheckOrder};
use types::network::{GOSSIP_PORT, IMAGE_PORT, WIREGUARD_PORT_DEFAULT};

/// How long a node sends probes and waits for those of the others, which start a little later.
const PROBE_DURATION: Duration = Duration::from_secs(5);
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// Start of a probe. VXLAN and WireGuard ignore packets that begin with zeros.
const MAGIC: &[u8] = b"\0\0\0\0\0\0\0\0swarm port check ";
const UDP_IPV4_HEADERS_BYTES: usize = 28;
const UDP_IPV6_HEADERS_BYTES: usize = 48;
const UDP_HEADER_BYTES: usize = 8;
/// Size of the largest packets if the MTU is unknown: that of Ethernet.
const PACKET_BYTES_DEFAULT: u32 = 1500;
const PACKET_BYTES_MAX: usize = 1 << 16;
/// Large enough that the traffic of overlay networks does not displace the probes.
const RECEIVE_BUFFER_BYTES: usize = 8 << 20;
/// Value of `BlockedPath::packet_bytes` for a path on which no packets arrive at all.
const ANY_SIZE: u32 = 0;

/// The paths between this node and the other nodes that a check probes.
#[derive(Clone, Debug)]
pub(crate) struct PortCheck {
    node: NodeId,
    peers: Vec<PeerPath>,
    /// In a mesh, the other nodes with their indices. Only the ports of managers are checked outside.
    mesh_peers: Option<Vec<(NodeId, u32)>>,
    vxlan_port: u16,
    wireguard_port: u16,
    /// Whether the swarm is about to move its tunnels to `wireguard_port`, or to start them there.
    is_planned: bool,
    /// Whether a tunnel of this node may have that port.
    is_present_port: bool,
    is_manager: bool,
    /// Whether the node has a mesh or knows an encrypted network.
    needs_wireguard: bool,
    /// The ports on which this node serves HTTP routes, such as `80/tcp`.
    route_ports: Vec<String>,
}

#[derive(Clone, Debug)]
struct PeerPath {
    node: NodeId,
    own_address: IpAddr,
    peer_address: IpAddr,
    /// The port for image transfers. In a mesh, it is only reached through the tunnel.
    image_server: Option<SocketAddr>,
    /// The addresses of a manager, of which one must accept a connection.
    manager: Vec<SocketAddr>,
    /// Size of the largest packets that this node sends to the other one.
    packet_bytes: u32,
}

impl PeerPath {
    /// `None` if the nodes have no address family in common.
    fn new(other: &CheckedNode, own_addresses: &[IpAddr]) -> Option<Self> {
        let (own_address, peer_address) = network::path(own_addresses, &other.data_path)?;
        let manager = other.manager.iter().chain(&other.other_manager_addrs);
        Some(Self {
            node: other.node,
            own_address,
            peer_address,
            image_server: Some(SocketAddr::new(peer_address, IMAGE_PORT)),
            manager: manager.copied().collect(),
            packet_bytes: mtu(own_address, peer_address).unwrap_or(PACKET_BYTES_DEFAULT),
        })
    }
}

async fn accepts_connection(target: SocketAddr) -> bool {
    let connecting = tokio::net::TcpStream::connect(target);
    matches!(tokio::time::timeout(CONNECT_TIMEOUT, connecting).await, Ok(Ok(_)))
}

/// Returns the nodes that the mesh does not reach, and those that it reaches through a relay.
async fn check_mesh(
    peers: &[(NodeId, u32)],
    datapath: Option<&Datapath>,
) -> (Vec<NodeId>, Vec<NodeId>) {
    let target = |index| SocketAddr::new(tunnel::tunnel_address(index).into(), IMAGE_PORT);
    let attempts = peers.iter().map(|(_, index)| accepts_connection(target(*index)));
    let connected = future::join_all(attempts).await;
    // Without a status, the check only lacks the relayed nodes.
    let read_tunnel = async || datapath?.status().await.ok()??.tunnel;
    let read_status = async || tokio::time::timeout(CONNECT_TIMEOUT, read_tunnel()).await.ok()?;
    let mut status = read_status().await;
    // The path to a node that has just joined takes a relay until a handshake is repeated.
    if status.as_ref().is_some_and(|status| !status.indirect.is_empty()) {
        tokio::time::sleep(CONNECT_TIMEOUT).await;
        status = read_status().await;
    }
    let indirect = status.map(|status| status.indirect).unwrap_or_default();
    let mut unreached = vec![];
    let mut relayed = vec![];
    for (&(node, index), is_connected) in peers.iter().zip(connected) {
        if !is_connected {
            unreached.push(node);
        } else if indirect.contains(&index) {
            relayed.push(node);
        }
    }
    (unreached, relayed)
}

fn mtu(own: IpAddr, address: IpAddr) -> Option<u32> {
    let socket = UdpSocket::bind((own, 0)).ok()?;
    socket.connect((address, GOSSIP_PORT)).ok()?;
    let mtu = if own.is_ipv4() { sockopt::ip_mtu(&socket) } else { sockopt::ipv6_mtu(&socket) };
    mtu.ok()
}

/// A probe that this node expects.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Probe {
    from: NodeId,
    port: u16,
    /// Minimum size of a probe of the full MTU; `None` for a short probe.
    min_bytes: Option<u32>,
}

impl PortCheck {
    pub(crate) fn new(
        node: NodeId,
        data_path: &[IpAddr],
        order: &HostCheckOrder,
        endpoints: Option<&EndpointTable>,
    ) -> Self {
        let others = order.nodes.iter().filter(|other| other.node != node);
        let mut peers: Vec<_> =
            others.clone().filter_map(|other| PeerPath::new(other, data_path)).collect();
        let mesh_peers = endpoints.filter(|table| table.is_mesh()).map(|table| {
            let index_of = |node| table.peers.get(&node).map_or(0, |peer| peer.index);
            others.map(|other| (other.node, index_of(other.node))).collect()
        });
        if mesh_peers.is_some() {
            for peer in &mut peers {
                peer.image_server = None;
            }
        }
        let present_port = endpoints.map_or(WIREGUARD_PORT_DEFAULT, EndpointTable::wireguard_port);
        let wireguard_port = order.planned_wireguard_port.unwrap_or(present_port);
        Self {
            node,
            peers,
            mesh_peers,
            vxlan_port: order.data_path_port,
            wireguard_port,
            is_planned: order.planned_wireguard_port.is_some(),
            is_present_port: wireguard_port == present_port,
            is_manager: order.nodes.iter().any(|own| own.node == node && own.manager.is_some()),
            needs_wireguard: endpoints.is_some_and(|table| {
                table.is_mesh() || table.networks.values().any(|network| network.spec.encrypted)
            }),
            route_ports: endpoints.map(crate::routes::served_ports).unwrap_or_default(),
        }
    }

    pub(crate) async fn check(
        self,
        datapath: Option<&Datapath>,
        wireguard: Option<Wireguard>,
    ) -> HostCheck {
        let wireguard_port = Some(self.wireguard_port);
        let (taken, mut check) =
            tokio::join!(self.taken_port(datapath), self.clone().check_paths(datapath));
        let is_wireguard_port_taken = taken.is_some();
        check.findings.extend(taken);
        check
            .findings
            .extend(wireguard.filter(|_| self.is_planned).and_then(Wireguard::missing_device));
        HostCheck { wireguard_port, is_wireguard_port_taken, ..check }
    }

    /// Reports that the port of WireGuard is in use, unless by a tunnel of this node.
    async fn taken_port(&self, datapath: Option<&Datapath>) -> Option<Finding> {
        let datapath = datapath?;
        let finding = host_check::check_wireguard_port(self.wireguard_port)?;
        // Without an answer, the owner of the port is unknown. The status is read after the port was
        // tried, so that it includes a tunnel that has just started.
        let status = tokio::time::timeout(CONNECT_TIMEOUT, datapath.status()).await.ok()?.ok()?;
        let is_own = status.is_some_and(|status| status.tunnel.is_some())
            || blocking(network::wireguard::is_up).await;
        (!is_own || !self.is_present_port)
            .then_some(Finding { is_error: self.needs_wireguard, ..finding })
    }

    async fn check_paths(self, datapath: Option<&Datapath>) -> HostCheck {
        let for_thread = self.clone();
        let machine_check = blocking(move || for_thread.check_machine());
        if let Some(peers) = self.mesh_peers.as_ref().filter(|_| !self.is_planned) {
            let (check, blocked, (unreached, relayed)) =
                tokio::join!(machine_check, self.blocked_tcp_paths(), check_mesh(peers, datapath));
            return HostCheck { blocked, unreached, relayed, ..check };
        }
        let (mut check, probed) = tokio::join!(machine_check, self.blocked_paths());
        match probed {
            Ok(blocked) => check.blocked = blocked,
            Err(error) => check.findings.push(Finding::warning(
                Check::Ports,
                format!("connections to other nodes cannot be checked: {error}"),
                "run swarmd as root with CAP_NET_RAW",
            )),
        }
        check
    }

    /// Checks the firewall (ports of routes, forwarding) and the network card's offloads. Blocks.
    fn check_machine(&self) -> HostCheck {
        let mut check = HostCheck::default();
        if let Some((firewall, closed)) =
            network::closed_ports(&self.route_ports, network::Callers::Visitors)
        {
            check.firewall = Some(firewall);
            if !closed.is_empty() {
                let name = firewall.name();
                let ports = closed.join(" and ");
                let command = firewall.command(&closed, None);
                check.findings.push(Finding::warning(
                    Check::Firewall,
                    format!("{name} blocks {ports}: clients do not reach routes on this node"),
                    format!("run `{command}` there{}", firewall.reboot_remark()),
                ));
            }
        }
        check.findings.extend(network::forwarding_findings());
        if !self.peers.is_empty() {
            check.findings.extend(network::offload_findings());
        }
        check
    }

    async fn blocked_paths(self) -> std::io::Result<Vec<BlockedPath>> {
        let is_used = |family: &AddressFamily| {
            self.peers.iter().any(|peer| family_of(peer.own_address) == *family)
        };
        // The sockets are opened before anything is sent, so that no probe is missed.
        let sockets = [AddressFamily::INET, AddressFamily::INET6]
            .into_iter()
            .filter(is_used)
            .map(|family| raw_socket(family).map(|socket| (socket, family)))
            .collect::<std::io::Result<Vec<_>>>()?;
        let deadline = Instant::now() + PROBE_DURATION;
        let sender = self.clone();
        // The sender is not awaited: other nodes need its probes even after theirs have arrived.
        drop(tokio::task::spawn_blocking(move || sender.send_probes(deadline)));
        let receivers = sockets.into_iter().map(|(socket, family)| {
            let receiver = self.clone();
            blocking(move || receiver.missing_probes(&socket, family, deadline))
        });
        let (missing_by_family, mut blocked) =
            tokio::join!(future::join_all(receivers), self.blocked_tcp_paths());
        let missing: BTreeSet<Probe> = missing_by_family.into_iter().flatten().collect();
        for probe in &missing {
            // A missing full-size probe is only reported if short probes arrive at its port.
            let short = Probe { min_bytes: None, ..*probe };
            if probe.min_bytes.is_none() || !missing.contains(&short) {
                blocked.push(BlockedPath {
                    from: probe.from,
                    to: self.node,
                    port: format!("{}/udp", probe.port),
                    packet_bytes: probe.min_bytes.unwrap_or(ANY_SIZE),
                });
            }
        }
        Ok(blocked)
    }

    fn udp_ports(&self) -> [u16; 3] {
        [GOSSIP_PORT, self.vxlan_port, self.wireguard_port]
    }

    async fn blocked_tcp_paths(&self) -> Vec<BlockedPath> {
        let if_blocked = async |to: NodeId, targets: Vec<SocketAddr>| {
            let port = format!("{}/tcp", targets.first()?.port());
            let path = BlockedPath { from: self.node, to, port, packet_bytes: ANY_SIZE };
            let attempts: FuturesUnordered<_> =
                targets.into_iter().map(accepts_connection).collect();
            if attempts.any(future::ready).await { None } else { Some(path) }
        };
        let mut attempts = Vec::new();
        for peer in &self.peers {
            attempts.push(if_blocked(peer.node, peer.image_server.into_iter().collect()));
            attempts.push(if_blocked(peer.node, peer.manager.clone()));
        }
        future::join_all(attempts).await.into_iter().flatten().collect()
    }

    /// Sends probes to all nodes. Errors are ignored, because the receivers report missing probes.
    fn send_probes(&self, deadline: Instant) {
        let mut payload = [MAGIC, self.node.to_string().as_bytes()].concat();
        let short_bytes = payload.len();
        let sockets: Vec<_> = self
            .peers
            .iter()
            .filter_map(|peer| Some((peer, UdpSocket::bind((peer.own_address, 0)).ok()?)))
            .collect();
        while Instant::now() < deadline {
            for (peer, socket) in &sockets {
                if self.mesh_peers.is_some() {
                    // A manager behind a NAT is only reached at an address that it advertises.
                    let advertised = peer.manager.iter().map(SocketAddr::ip);
                    for address in advertised.chain(peer.manager.first().map(|_| peer.peer_address))
                    {
                        let _ =
                            socket.send_to(&payload[..short_bytes], (address, self.wireguard_port));
                    }
                    continue;
                }
                for port in self.udp_ports() {
                    let _ = socket.send_to(&payload[..short_bytes], (peer.peer_address, port));
                }
                // Zeros pad the same payload to the MTU of this peer.
                let headers = headers_bytes(family_of(peer.own_address));
                let full_bytes = (peer.packet_bytes as usize).saturating_sub(headers);
                payload.resize(short_bytes.max(full_bytes), 0);
                let _ = socket.send_to(&payload, (peer.peer_address, self.vxlan_port));
            }
            std::thread::sleep(PROBE_INTERVAL);
        }
    }

    /// Receives probes until all have arrived or the time is over. Returns the missing ones.
    fn missing_probes(
        &self,
        socket: &OwnedFd,
        family: AddressFamily,
        deadline: Instant,
    ) -> BTreeSet<Probe> {
        let peers = self.peers.iter().filter(|peer| family_of(peer.own_address) == family);
        let mut missing: BTreeSet<Probe> = peers
            .flat_map(|peer| {
                let probe = |port, min_bytes| Probe { from: peer.node, port, min_bytes };
                let short = self.udp_ports().map(|port| probe(port, None));
                short.into_iter().chain([probe(self.vxlan_port, Some(peer.packet_bytes))])
            })
            .collect();
        if self.mesh_peers.is_some() {
            missing.retain(|probe| self.is_manager && probe.port == self.wireguard_port);
        }
        let mut packet = vec![0; PACKET_BYTES_MAX];
        while !missing.is_empty() && Instant::now() < deadline {
            // After any error, usually the socket's timeout, the loop continues until the deadline.
            let Ok((length, _)) = recv(socket, &mut packet[..], RecvFlags::empty()) else {
                continue;
            };
            if let Some((node, port, bytes)) = parse_probe(&packet[..length], family) {
                missing.retain(|probe| {
                    let is_too_short = probe.min_bytes.is_some_and(|min| bytes < min);
                    (probe.from, probe.port) != (node, port) || is_too_short
                });
            }
        }
        missing
    }
}

fn family_of(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 }
}

fn headers_bytes(family: AddressFamily) -> usize {
    if family == AddressFamily::INET { UDP_IPV4_HEADERS_BYTES } else { UDP_IPV6_HEADERS_BYTES }
}

/// A socket that receives a copy of all UDP packets that the firewall accepts.
fn raw_socket(family: AddressFamily) -> std::io::Result<OwnedFd> {
    let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::UDP))?;
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(PROBE_INTERVAL))?;
    let _ = sockopt::set_socket_recv_buffer_size(&socket, RECEIVE_BUFFER_BYTES); // Best effort.
    Ok(socket)
}

/// Sender, port and size of a probe. Raw sockets return the IP header only for IPv4.
fn parse_probe(packet: &[u8], family: AddressFamily) -> Option<(NodeId, u16, u32)> {
    let is_v4 = family == AddressFamily::INET;
    // The low four bits of an IPv4 header are its length, in words of four bytes.
    let ip_header_bytes = if is_v4 { usize::from(packet.first()? & 0xf) * 4 } else { 0 };
    let udp = packet.get(ip_header_bytes..)?;
    let destination_port = u16::from_be_bytes(udp.get(2..4)?.try_into().ok()?);
    let payload = udp.get(UDP_HEADER_BYTES..)?;
    let without_padding = payload.strip_prefix(MAGIC)?.split(|byte| *byte == 0).next()?;
    let node = std::str::from_utf8(without_padding).ok()?.parse().ok()?;
    let bytes = payload.len() + headers_bytes(family);
    Some((node, destination_port, u32::try_from(bytes).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_probes_are_parsed() {
        let node = NodeId::from_number(7);
        let payload = [MAGIC, node.to_string().as_bytes(), &[0; 100]].concat();
        // A UDP header from port 1 to 4789. The byte 0x45 starts an IPv4 header of 20 bytes.
        let udp = [&[0, 1, 0x12, 0xb5, 0, 0, 0, 0][..], &payload].concat();
        let ipv4 = [&[0x45; 20][..], &udp].concat();
        let size = u32::try_from(payload.len()).unwrap();
        assert_eq!(parse_probe(&ipv4, AddressFamily::INET), Some((node, 4789, size + 28)));
        assert_eq!(parse_probe(&udp, AddressFamily::INET6), Some((node, 4789, size + 48)));
        // A packet that ends before the node ID is not a probe.
        for length in 0..20 + UDP_HEADER_BYTES + MAGIC.len() + 1 {
            assert_eq!(parse_probe(&ipv4[..length], AddressFamily::INET), None, "{length}");
        }
        assert_eq!(parse_probe(&[0x45; 100], AddressFamily::INET), None);
    }
}
