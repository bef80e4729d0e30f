//! WireGuard of the kernel: one device encrypts the VXLAN packets of all encrypted networks.
//!
//! Addresses and VXLAN port inside the tunnels are the same as for WireGuard in user space
//! ([`tunnel`]), so nodes of both kinds reach each other. The kernel accepts a packet only from the
//! node to which its source address belongs.
//!
//! During a key rotation, a node has several keys, the preferred one first. The device holds only
//! that private key, but has a peer for each key of the other nodes. They switch to a node's new
//! key as soon as they have received the new order of its keys.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use ipnet::{IpNet, Ipv4Net};
use netlink_packet_generic::GenlMessage;
use netlink_packet_generic::ctrl::nlas::GenlCtrlAttrs;
use netlink_packet_generic::ctrl::{GenlCtrl, GenlCtrlCmd};
use netlink_packet_route::link::{InfoKind, LinkAttribute, LinkFlags};
use netlink_packet_wireguard::{
    WireguardAddressFamily, WireguardAllowedIp, WireguardAllowedIpAttr, WireguardAttribute,
    WireguardCmd, WireguardDeviceFlags, WireguardMessage, WireguardPeer, WireguardPeerAttribute,
    WireguardPeerFlags,
};
use rustix::io::Errno;
use tunnel::{DesiredTunnels, PrivateKey, PublicKey, tunnel_address};
use types::finding::{Check, Finding};

use crate::message::{self, LinkState};
use crate::mtu::VXLAN_IPV4_BYTES;
use crate::socket::{NO_FLAGS, Request, Socket};
use crate::state::{LinkName, WIREGUARD_DEVICE};
use crate::{Error, observe};

/// The subnet of all tunnel addresses.
const TUNNEL_ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(240, 0, 0, 0), 4);

/// Maximum number of peers in a message. A list of peers is limited to 64 KiB.
const PEERS_MAX: usize = 256;

/// Interval of keepalive packets in seconds, the longest possible one. Only the first of these
/// packets matters: it starts a handshake with a new peer, which may still use an old session.
const KEEPALIVE_SECS: u16 = u16::MAX;

/// The implementation of WireGuard that encrypts the traffic between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
pub enum Wireguard {
    #[display("kernel")]
    Kernel,
    #[default]
    #[display("user space")]
    UserSpace,
}

impl Wireguard {
    /// Returns the kernel's implementation if there is one. The kernel loads the module if
    /// necessary.
    #[must_use]
    pub fn detect() -> Self {
        match family_id() {
            Ok(_) => Self::Kernel,
            Err(error) => {
                tracing::info!(%error, "the kernel has no WireGuard");
                Self::UserSpace
            }
        }
    }
}

/// Configures the kernel's WireGuard device in the calling thread's network namespace. Creates it
/// if necessary, and removes it if there are no encrypted networks. Existing sessions continue.
/// Returns whether the device was created. Blocks for some milliseconds.
pub fn apply(desired: &DesiredTunnels) -> Result<bool, Error> {
    let result =
        if desired.networks.is_empty() { remove().map(|()| false) } else { configure(desired) };
    result.map_err(Error::kernel("configure the WireGuard device swarm-wg"))
}

impl Wireguard {
    /// An error if this machine lacks the device that tunnels need.
    #[must_use]
    pub fn missing_device(self) -> Option<Finding> {
        let error = (self == Self::UserSpace).then(tunnel::check_devices)?.err()?;
        Some(Finding::error(
            Check::Kernel,
            format!("encrypted networks cannot work on this machine: {error}"),
            "if it is a container, pass the device to it, with `pct set ID --dev0 /dev/net/tun` in Proxmox",
        ))
    }
}

/// Whether the node's device in the kernel is up, and thus has its UDP port. Blocks.
#[must_use]
pub fn is_up() -> bool {
    let links = Socket::open().and_then(|mut socket| observe::read_links(&mut socket));
    links.is_ok_and(|links| {
        links.iter().any(|link| {
            link.name.as_str() == WIREGUARD_DEVICE
                && link.message.header.flags.contains(LinkFlags::Up)
        })
    })
}

fn remove() -> io::Result<()> {
    let request = message::delete_link(&LinkName::existing(WIREGUARD_DEVICE));
    match Socket::open()?.execute_one(request) {
        Err(error) if has_errno(&error, Errno::NODEV) => Ok(()),
        result => result,
    }
}

/// Returns whether the device was created.
fn configure(desired: &DesiredTunnels) -> io::Result<bool> {
    let mut route_socket = Socket::open()?;
    let name = LinkName::existing(WIREGUARD_DEVICE);
    let (device_index, is_new) = match observe::index_of(&mut route_socket, &name) {
        Ok(index) => (index, false),
        Err(error) if has_errno(&error, Errno::NODEV) => {
            route_socket.execute_one(message::add_plain_link(&name, InfoKind::Wireguard))?;
            (observe::index_of(&mut route_socket, &name)?, true)
        }
        Err(error) => return Err(error),
    };
    let mut device = DeviceSocket::open(device_index)?;
    for change in plan(desired, &device.read()?) {
        device.write(change)?;
    }
    // The device carries the packets of each network with their VXLAN headers.
    let largest_mtu = desired.networks.iter().map(|network| network.mtu).max();
    let mtu = LinkAttribute::Mtu(largest_mtu.unwrap_or_default() + VXLAN_IPV4_BYTES);
    route_socket.execute_one(message::set_link(device_index, vec![mtu], LinkState::Unchanged))?;
    // The device comes up when it has its key, and before its route, which needs a link that is up.
    let activate = message::set_link(device_index, Vec::new(), LinkState::Up);
    route_socket.execute_one(activate).map_err(|error| {
        if has_errno(&error, Errno::ADDRINUSE) {
            let port = desired.port();
            return io::Error::other(format!("UDP port {port} is in use by another program"));
        }
        error
    })?;
    let own_address = IpNet::from(IpAddr::from(tunnel_address(desired.index)));
    route_socket.execute_one(message::add_address(device_index, own_address))?;
    let gateway = None;
    route_socket.execute_one(message::add_route(device_index, TUNNEL_ADDRESSES.into(), gateway))?;
    Ok(is_new)
}

fn has_errno(error: &io::Error, errno: Errno) -> bool {
    Errno::from_io_error(error) == Some(errno)
}

/// The number of the netlink family, which the kernel assigns when it loads the module.
fn family_id() -> io::Result<u16> {
    let request = GenlMessage::from_payload(GenlCtrl {
        cmd: GenlCtrlCmd::GetFamily,
        nlas: vec![GenlCtrlAttrs::FamilyName("wireguard".to_owned())],
    });
    let response = Socket::open_generic()?.get(request)?;
    let id = response.payload.nlas.into_iter().find_map(|attribute| match attribute {
        GenlCtrlAttrs::FamilyId(id) => Some(id),
        _ => None,
    });
    id.ok_or_else(|| io::Error::other("the netlink family has no number"))
}

/// Access to the settings of a WireGuard device.
struct DeviceSocket {
    socket: Socket<GenlMessage<WireguardMessage>>,
    family_id: u16,
    index: u32,
}

impl DeviceSocket {
    fn open(index: u32) -> io::Result<Self> {
        Ok(Self { socket: Socket::open_generic()?, family_id: family_id()?, index })
    }

    fn message(
        &self,
        cmd: WireguardCmd,
        mut attributes: Vec<WireguardAttribute>,
    ) -> GenlMessage<WireguardMessage> {
        attributes.push(WireguardAttribute::IfIndex(self.index));
        let mut message = GenlMessage::from_payload(WireguardMessage { cmd, attributes });
        message.set_resolved_family_id(self.family_id);
        message
    }

    fn read(&mut self) -> io::Result<Device> {
        let request = self.message(WireguardCmd::GetDevice, Vec::new());
        let parts = self.socket.dump(request)?.into_iter();
        Ok(Device::of(parts.flat_map(|part| part.payload.attributes)))
    }

    fn write(&mut self, attributes: Vec<WireguardAttribute>) -> io::Result<()> {
        let message = self.message(WireguardCmd::SetDevice, attributes);
        self.socket.execute_one(Request { message, flags: NO_FLAGS })
    }
}

/// The settings of a WireGuard device, with its own public key and UDP port.
#[derive(Debug, Default, PartialEq, Eq)]
struct Device {
    key: Option<PublicKey>,
    port: u16,
    peers: BTreeMap<PublicKey, Peer>,
}

/// Settings of a peer, which is one key of another node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Peer {
    endpoint: Option<SocketAddr>,
    /// The tunnel address of the node, if it prefers this key. With its other keys it can only
    /// exchange handshakes.
    address: Option<IpAddr>,
}

impl Device {
    /// Reads the attributes of the kernel's response. A peer can be split across its messages.
    fn of(attributes: impl Iterator<Item = WireguardAttribute>) -> Self {
        let mut device = Self::default();
        for attribute in attributes {
            match attribute {
                WireguardAttribute::PrivateKey(key) => {
                    device.key = Some(PrivateKey::from_bytes(&key).public());
                }
                WireguardAttribute::ListenPort(port) => device.port = port,
                WireguardAttribute::Peers(peers) => {
                    peers.iter().for_each(|peer| device.add_peer(peer));
                }
                _ => {}
            }
        }
        device
    }

    fn add_peer(&mut self, attributes: &WireguardPeer) {
        let key = attributes.iter().find_map(|attribute| match attribute {
            WireguardPeerAttribute::PublicKey(key) => Some(PublicKey(*key)),
            _ => None,
        });
        let Some(key) = key else { return };
        let peer = self.peers.entry(key).or_default();
        for attribute in attributes.iter() {
            match attribute {
                WireguardPeerAttribute::Endpoint(endpoint) => peer.endpoint = Some(*endpoint),
                WireguardPeerAttribute::AllowedIps(allowed) => {
                    let address_in = |attribute: &WireguardAllowedIpAttr| match attribute {
                        WireguardAllowedIpAttr::IpAddr(address) => Some(*address),
                        _ => None,
                    };
                    let mut parts = allowed.iter().flat_map(|entry| entry.iter());
                    peer.address = peer.address.or_else(|| parts.find_map(address_in));
                }
                _ => {}
            }
        }
    }
}

fn desired_peers(desired: &DesiredTunnels) -> BTreeMap<PublicKey, Peer> {
    let mut peers = BTreeMap::new();
    for node in &desired.peers {
        for (position, key) in node.keys.iter().enumerate() {
            let is_preferred = position == 0;
            let peer = Peer {
                endpoint: Some(SocketAddr::new(node.address, node.port)),
                address: is_preferred.then(|| tunnel_address(node.index).into()),
            };
            peers.insert(*key, peer);
        }
    }
    peers
}

/// Returns the changes to a device, as the attributes of one or more messages.
fn plan(desired: &DesiredTunnels, found: &Device) -> Vec<Vec<WireguardAttribute>> {
    let mut device_changes = Vec::new();
    if found.port != desired.port() {
        device_changes.push(WireguardAttribute::ListenPort(desired.port()));
    }
    let mut known = &found.peers;
    let no_peers = BTreeMap::new();
    if let Some(key) = desired.keys.first()
        && found.key != Some(key.public())
    {
        device_changes.push(WireguardAttribute::PrivateKey(*key.to_bytes()));
        // A new key ends all sessions. Peers that are added again start their handshakes at once.
        let flags = WireguardDeviceFlags::ReplacePeers;
        device_changes.push(WireguardAttribute::Flags(flags));
        known = &no_peers;
    }
    let wanted = desired_peers(desired);
    let removed = known.keys().filter(|key| !wanted.contains_key(key));
    let mut peer_changes: Vec<_> = removed.map(remove_peer).collect();
    let changed = wanted.iter().filter(|(key, peer)| known.get(key) != Some(peer));
    peer_changes.extend(changed.map(|(key, peer)| set_peer(key, peer)));

    let mut messages: Vec<Vec<WireguardAttribute>> = peer_changes
        .chunks(PEERS_MAX)
        .map(|part| vec![WireguardAttribute::Peers(part.to_vec())])
        .collect();
    // `ReplacePeers` must be in the first message, or it would remove the peers of earlier ones.
    match messages.first_mut() {
        Some(first) => first.extend(device_changes),
        None if device_changes.is_empty() => {}
        None => messages.push(device_changes),
    }
    messages
}

fn remove_peer(key: &PublicKey) -> WireguardPeer {
    WireguardPeer(vec![
        WireguardPeerAttribute::PublicKey(key.0),
        WireguardPeerAttribute::Flags(WireguardPeerFlags::RemoveMe),
    ])
}

fn set_peer(key: &PublicKey, peer: &Peer) -> WireguardPeer {
    let allowed = peer.address.iter().map(|address| {
        WireguardAllowedIp(vec![
            WireguardAllowedIpAttr::Family(WireguardAddressFamily::Ipv4),
            WireguardAllowedIpAttr::IpAddr(*address),
            WireguardAllowedIpAttr::Cidr(32), // A single address.
        ])
    });
    let mut attributes = vec![
        WireguardPeerAttribute::PublicKey(key.0),
        WireguardPeerAttribute::Flags(WireguardPeerFlags::ReplaceAllowedIps),
        WireguardPeerAttribute::AllowedIps(allowed.collect()),
        WireguardPeerAttribute::PersistentKeepalive(KEEPALIVE_SECS),
    ];
    attributes.extend(peer.endpoint.map(WireguardPeerAttribute::Endpoint));
    WireguardPeer(attributes)
}

#[cfg(test)]
mod tests;
