//! Reads the kernel state of the node's networks. "Our" objects are those that the daemon has
//! created. An FDB is the forwarding database of a bridge or a VXLAN device.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::unix::net::UnixDatagram;

use ipnet::IpNet;
use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{
    InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoVxlan, LinkAttribute,
    LinkExtentMask, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use rustix::net::netdevice::index_to_name;
use types::network::Mac;

use crate::machine_subnets::{self, MachineSubnets};
use crate::message::{NAMED_BRIDGE_GROUP, has_our_group};
use crate::socket::{Notifications, Socket};
use crate::state::{BridgePort, KernelState, Link, LinkKind, LinkName, WIREGUARD_DEVICE};

#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    /// State of our own objects.
    pub(crate) state: KernelState,
    /// Indices of all links, by name.
    pub(crate) indices: BTreeMap<LinkName, u32>,
    pub(crate) addresses: Vec<LinkAddress>,
    /// Loopback and dummy devices. Packets for their addresses arrive on other links.
    pub(crate) loopbacks: BTreeSet<LinkName>,
    /// Bridges of other programs.
    pub(crate) other_bridges: BTreeSet<LinkName>,
    /// Subnets and addresses that the machine uses apart from our objects.
    pub(crate) machine: MachineSubnets,
}

/// An address of the machine, with its link and the MTU of that link.
#[derive(Clone, Debug)]
pub(crate) struct LinkAddress {
    pub(crate) address: IpNet,
    pub(crate) link: LinkName,
    pub(crate) mtu: u32,
}

/// A link as the kernel lists it.
pub(crate) struct ListedLink {
    pub(crate) index: u32,
    pub(crate) name: LinkName,
    pub(crate) message: LinkMessage,
}

/// Reads the subnets that this machine uses apart from the networks of the cluster: those of its
/// addresses, routes and DNS servers.
pub fn machine_subnets() -> io::Result<Vec<IpNet>> {
    Ok(observe(&mut Socket::open()?, Scope::Everything)?.machine.subnets)
}

/// The addresses of this machine with the names of their interfaces, except link-local IPv6 addresses
/// and the bridges that users have named. Callers recognize our other bridges by their names.
///
/// `getifaddrs` also lists all links. That takes milliseconds on a node with many containers, and
/// waits for the kernel's lock while any of them starts.
pub fn machine_addresses() -> io::Result<Vec<(String, IpAddr)>> {
    let for_names = UnixDatagram::unbound()?;
    let is_named_bridge = |name: &str| {
        std::fs::read_to_string(format!("/sys/class/net/{name}/netdev_group"))
            .is_ok_and(|group| group.trim().parse() == Ok(NAMED_BRIDGE_GROUP))
    };
    let with_name = |message: &AddressMessage| {
        let address = address_in(message)?.addr();
        // An IPv4 address has a label, which can be an alias such as `eth0:1`.
        let label = message.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::Label(label) => Some(label.clone()),
            _ => None,
        });
        // The name is missing if the interface has just been removed.
        let name = label.or_else(|| index_to_name(&for_names, message.header.index).ok())?;
        (!is_link_local(address) && !is_named_bridge(&name)).then_some((name, address))
    };
    Ok(address_messages(&mut Socket::open()?)?.iter().filter_map(with_name).collect())
}

/// Notices changes of [`machine_addresses`], without listing them.
#[derive(Debug)]
pub struct AddressWatch(Notifications);

impl AddressWatch {
    /// Starts to watch the calling thread's namespace.
    pub fn open() -> io::Result<Self> {
        Notifications::of_addresses().map(Self)
    }

    /// Whether an address or a link has changed since the start or the last call.
    #[must_use]
    pub fn has_changed(&self) -> bool {
        self.0.drain(|_| false)
    }
}

/// The part of the state that is read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Only the links, which are few next to their entries.
    Links,
    Everything,
}

pub(crate) fn observe(socket: &mut Socket, scope: Scope) -> io::Result<Observed> {
    let links = read_links(socket)?;
    let names: BTreeMap<_, _> = links.iter().map(|link| (link.index, link.name.clone())).collect();
    let mut observed = Observed {
        indices: links.iter().map(|link| (link.name.clone(), link.index)).collect(),
        ..Observed::default()
    };
    let mut names_and_mtus = BTreeMap::new();
    let mut our_names = BTreeMap::new();
    for ListedLink { index, name, message } in &links {
        let link = parse_link(message, &names);
        names_and_mtus.insert(*index, (name, link.mtu));
        let is_kind = |kind: &str| matches!(&link.kind, LinkKind::Other(found) if found == kind);
        if name.has_our_prefix() || has_our_group(message) {
            our_names.insert(*index, name.clone());
            observed.state.links.insert(name.clone(), link);
        } else if link.kind == LinkKind::Bridge || is_kind("Bridge") {
            observed.other_bridges.insert(name.clone());
        } else if message.header.flags.contains(LinkFlags::Loopback) || is_kind("Dummy") {
            observed.loopbacks.insert(name.clone());
        }
    }
    if scope == Scope::Links {
        return Ok(observed);
    }
    for (index, address) in read_addresses(socket)? {
        let Some(&(name, mtu)) = names_and_mtus.get(&index) else { continue };
        observed.addresses.push(LinkAddress { address, link: name.clone(), mtu });
        if our_names.contains_key(&index) && !is_link_local(address.addr()) {
            observed.state.addresses.insert((name.clone(), address));
        }
    }
    // The devices of WireGuard are ours too, but are not part of the planned state.
    let is_ours = |name: &LinkName| {
        observed.state.links.contains_key(name)
            || [WIREGUARD_DEVICE, tunnel::MESH_DEVICE].contains(&name.as_str())
    };
    let our_indices: BTreeSet<u32> =
        links.iter().filter(|link| is_ours(&link.name)).map(|link| link.index).collect();
    let foreign = observed.addresses.iter().filter(|assigned| !is_ours(&assigned.link));
    observed.machine =
        machine_subnets::read(socket, foreign.map(|assigned| assigned.address), &our_indices)?;
    observe_fdb(socket, &our_names, &mut observed.state)?;
    observe_neighbors(socket, &our_names, &mut observed.state)?;
    Ok(observed)
}

pub(crate) fn read_links(socket: &mut Socket) -> io::Result<Vec<ListedLink>> {
    let mut request = LinkMessage::default();
    request.attributes.push(LinkAttribute::ExtMask(vec![LinkExtentMask::SkipStats]));
    let mut links = Vec::new();
    for response in socket.dump(RouteNetlinkMessage::GetLink(request))? {
        let RouteNetlinkMessage::NewLink(message) = response else { continue };
        let name = message.attributes.iter().find_map(|attribute| match attribute {
            LinkAttribute::IfName(name) => Some(LinkName::existing(name)),
            _ => None,
        });
        if let Some(name) = name {
            links.push(ListedLink { index: message.header.index, name, message });
        }
    }
    Ok(links)
}

pub(crate) fn index_of(socket: &mut Socket, name: &LinkName) -> io::Result<u32> {
    let mut request = LinkMessage::default();
    request.attributes.push(LinkAttribute::IfName(name.as_str().to_owned()));
    request.attributes.push(LinkAttribute::ExtMask(vec![LinkExtentMask::SkipStats]));
    match socket.get(RouteNetlinkMessage::GetLink(request))? {
        RouteNetlinkMessage::NewLink(link) => Ok(link.header.index),
        other => Err(io::Error::other(format!("unexpected response {other:?}"))),
    }
}

/// Converts the message about a link. `names` are the links by index, to name its bridge.
pub(crate) fn parse_link(message: &LinkMessage, names: &BTreeMap<u32, LinkName>) -> Link {
    let mut link = Link {
        kind: LinkKind::Other(String::new()),
        mac: None,
        mtu: 0,
        is_up: message.header.flags.contains(LinkFlags::Up),
        port: None,
    };
    let mut bridge = None;
    let mut infos: &[LinkInfo] = &[];
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::Mtu(mtu) => link.mtu = *mtu,
            LinkAttribute::Address(mac) => link.mac = mac.as_slice().try_into().ok(),
            LinkAttribute::Controller(index) => bridge = names.get(index),
            LinkAttribute::LinkInfo(list) => infos = list,
            _ => {}
        }
    }
    let mut kind = None;
    let mut data = None;
    for info in infos {
        match info {
            LinkInfo::Kind(info_kind) => kind = Some(info_kind),
            LinkInfo::Data(info_data) => data = Some(info_data),
            LinkInfo::PortData(InfoPortData::BridgePort(flags)) => {
                link.port = bridge.map(|bridge| parse_port(bridge, flags));
            }
            _ => {}
        }
    }
    link.kind = link_kind(kind, data);
    link
}

/// A bridge or VXLAN device with settings that we never use is `Other`, so that it is replaced.
fn link_kind(kind: Option<&InfoKind>, data: Option<&InfoData>) -> LinkKind {
    let other = || LinkKind::Other(kind.map_or_else(String::new, |kind| format!("{kind:?}")));
    match (kind, data) {
        (Some(InfoKind::Veth), _) => LinkKind::Veth,
        (Some(InfoKind::Tun), _) => LinkKind::Tap,
        (Some(InfoKind::Bridge), Some(InfoData::Bridge(options))) => {
            let has_unwanted_option = options.iter().any(|option| {
                matches!(
                    option,
                    InfoBridge::NfCallIpTables(true)
                        | InfoBridge::NfCallIp6Tables(true)
                        | InfoBridge::MulticastSnooping(true)
                )
            });
            if has_unwanted_option { other() } else { LinkKind::Bridge }
        }
        (Some(InfoKind::Vxlan), Some(InfoData::Vxlan(options))) => {
            let mut vni = None;
            let mut port = None;
            let mut local = None;
            let mut learns = false;
            for option in options {
                match option {
                    InfoVxlan::Id(id) => vni = Some(*id),
                    InfoVxlan::Port(number) => port = Some(*number),
                    InfoVxlan::Local(address) => local = Some(IpAddr::V4(*address)),
                    InfoVxlan::Local6(address) => local = Some(IpAddr::V6(*address)),
                    InfoVxlan::Learning(on) => learns = *on,
                    _ => {}
                }
            }
            match (vni, port, local) {
                (Some(vni), Some(port), Some(local)) if !learns => {
                    LinkKind::Vxlan { vni, port, local }
                }
                _ => other(),
            }
        }
        _ => other(),
    }
}

/// Settings that the kernel does not report keep the values of a container's port.
fn parse_port(bridge: &LinkName, flags: &[InfoBridgePort]) -> BridgePort {
    let mut port = BridgePort::container(bridge.clone());
    let mut floods_unicast = true;
    let mut floods_multicast = true;
    let mut floods_broadcast = true;
    for flag in flags {
        match flag {
            InfoBridgePort::Learning(on) => port.learns = *on,
            InfoBridgePort::UnicastFlood(on) => floods_unicast = *on,
            InfoBridgePort::MulticastFlood(on) => floods_multicast = *on,
            InfoBridgePort::BroadcastFlood(on) => floods_broadcast = *on,
            InfoBridgePort::NeighSupress(on) => port.suppresses_discovery = *on,
            InfoBridgePort::Isolated(on) => port.is_isolated = *on,
            InfoBridgePort::HairpinMode(on) => port.is_hairpin = *on,
            _ => {}
        }
    }
    // Tunnel ports flood nothing, and container ports everything. A mixture is reported as the
    // opposite of the desired value, so that it is repaired.
    port.floods = if port.is_tunnel() {
        floods_unicast || floods_multicast || floods_broadcast
    } else {
        floods_unicast && floods_multicast && floods_broadcast
    };
    port
}

/// The addresses of all links, each with the index of its link.
pub(crate) fn read_addresses(socket: &mut Socket) -> io::Result<Vec<(u32, IpNet)>> {
    let with_index = |message: &AddressMessage| Some((message.header.index, address_in(message)?));
    Ok(address_messages(socket)?.iter().filter_map(with_index).collect())
}

fn address_messages(socket: &mut Socket) -> io::Result<Vec<AddressMessage>> {
    let responses = socket.dump(RouteNetlinkMessage::GetAddress(AddressMessage::default()))?;
    let messages = responses.into_iter().filter_map(|response| match response {
        RouteNetlinkMessage::NewAddress(message) => Some(message),
        _ => None,
    });
    Ok(messages.collect())
}

fn address_in(message: &AddressMessage) -> Option<IpNet> {
    let mut local = None;
    let mut address = None;
    for attribute in &message.attributes {
        match attribute {
            AddressAttribute::Local(ip) => local = Some(*ip),
            AddressAttribute::Address(ip) => address = Some(*ip),
            _ => {}
        }
    }
    // On a point-to-point link, `Address` is that of the peer, so `Local` is preferred.
    IpNet::new(local.or(address)?, message.header.prefix_len).ok()
}

fn observe_fdb(
    socket: &mut Socket,
    our_names: &BTreeMap<u32, LinkName>,
    state: &mut KernelState,
) -> io::Result<()> {
    let mut request = NeighbourMessage::default();
    request.header.family = AddressFamily::Bridge;
    for response in socket.dump(RouteNetlinkMessage::GetNeighbour(request))? {
        let RouteNetlinkMessage::NewNeighbour(message) = response else { continue };
        let Some(name) = our_names.get(&message.header.ifindex) else { continue };
        let Entry { mac: Some(mac), destination, is_in_bridge_fdb } = Entry::of(&message) else {
            continue;
        };
        if is_in_bridge_fdb {
            // We add static (`Noarp`) entries. The others are addresses of ports, or were learned.
            if message.header.state == NeighbourState::Noarp {
                state.port_macs.insert((name.clone(), mac));
            }
        } else if let Some(node_address) = destination {
            state.tunnel_macs.insert((name.clone(), mac), node_address);
        }
    }
    Ok(())
}

fn observe_neighbors(
    socket: &mut Socket,
    our_names: &BTreeMap<u32, LinkName>,
    state: &mut KernelState,
) -> io::Result<()> {
    for family in [AddressFamily::Inet, AddressFamily::Inet6] {
        let mut request = NeighbourMessage::default();
        request.header.family = family;
        for response in socket.dump(RouteNetlinkMessage::GetNeighbour(request))? {
            let RouteNetlinkMessage::NewNeighbour(message) = response else { continue };
            let name = our_names.get(&message.header.ifindex);
            let entry = Entry::of(&message);
            if let (Some(name), Some(mac), Some(address)) = (name, entry.mac, entry.destination)
                && message.header.state == NeighbourState::Permanent
            {
                state.neighbors.insert((name.clone(), address), mac);
            }
        }
    }
    Ok(())
}

/// An entry of a neighbor table or an FDB.
struct Entry {
    mac: Option<Mac>,
    destination: Option<IpAddr>,
    is_in_bridge_fdb: bool,
}

impl Entry {
    fn of(message: &NeighbourMessage) -> Self {
        let mut entry = Self { mac: None, destination: None, is_in_bridge_fdb: false };
        for attribute in &message.attributes {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(mac) => {
                    entry.mac = mac.as_slice().try_into().ok();
                }
                NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => {
                    entry.destination = Some(IpAddr::V4(*address));
                }
                NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => {
                    entry.destination = Some(IpAddr::V6(*address));
                }
                // For the bridge family, the address has no family of its own.
                NeighbourAttribute::Destination(NeighbourAddress::Other(bytes)) => {
                    entry.destination = address_of(bytes);
                }
                NeighbourAttribute::Controller(_) => entry.is_in_bridge_fdb = true,
                _ => {}
            }
        }
        entry
    }
}

fn address_of(bytes: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Whether it is an IPv6 link-local address, which the kernel adds by itself.
fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(_) => false,
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}
