//! Netlink messages for links, addresses, neighbors and routes. Numbers such as `index` and `port`
//! are interface indices. An FDB is the forwarding database of a bridge or a VXLAN device.

use std::net::IpAddr;
use std::os::fd::{AsRawFd, BorrowedFd};

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage,
};
use netlink_packet_route::link::{
    AfSpecInet6, AfSpecUnspec, In6AddrGenMode, InfoBridge, InfoBridgePort, InfoData, InfoKind,
    InfoPortData, InfoPortKind, InfoVeth, InfoVxlan, LinkAttribute, LinkFlags, LinkInfo,
    LinkMessage,
};
use netlink_packet_route::neighbour::{
    NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{
    RouteAttribute, RouteHeader, RouteMessage, RouteMetric, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::tc::{TcAttribute, TcHandle, TcMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use types::network::Mac;

use crate::socket::{NO_FLAGS, Request};
use crate::state::{BridgePort, LinkKind, LinkName};

pub(crate) mod classifier;
mod return_path;
mod reverse_path;

pub(crate) use return_path::{route_replies, show_arrivals};
pub(crate) use reverse_path::{add_reverse_path, add_reverse_path_rule, delete_reverse_path_rule};

/// Each connection of containers gets one of these source ports, which spreads them over queues and
/// links. With all ports, each would also add two entries to the connection tracking of both nodes.
const VXLAN_SOURCE_PORTS: (u16, u16) = (49_152, 49_408);

/// Flags of a request that fails if the object exists, and of one that replaces the object.
const CREATE: u16 = NLM_F_CREATE | NLM_F_EXCL;
const CREATE_OR_REPLACE: u16 = NLM_F_CREATE | NLM_F_REPLACE;

/// Link group of the links to delete. To avoid groups of others, the number is ASCII for "swrm".
const DELETION_GROUP: LinkAttribute = LinkAttribute::Group(0x7377_726d);

/// Link group of the bridges that users have named, set at their creation: ASCII for "swbr".
pub(crate) const NAMED_BRIDGE_GROUP: u32 = 0x7377_6272;
const NAMED_GROUP: LinkAttribute = LinkAttribute::Group(NAMED_BRIDGE_GROUP);

/// Creates a bridge or a VXLAN device; `None` for other kinds. A VXLAN device sends only through
/// the link with the index `parent`, if there is one.
pub(crate) fn add_link(name: &LinkName, kind: &LinkKind, parent: Option<u32>) -> Option<Request> {
    let (info_kind, data) = match kind {
        LinkKind::Bridge => (
            InfoKind::Bridge,
            InfoData::Bridge(vec![
                // Bridged frames must not pass the rules for routed packets: DNAT back to the
                // sender would be dropped.
                InfoBridge::NfCallIpTables(false),
                InfoBridge::NfCallIp6Tables(false),
                InfoBridge::NfCallArpTables(false),
                // Multicast snooping drops neighbor solicitations.
                InfoBridge::MulticastSnooping(false),
                // Even without STP, the end of the delay causes a notification for each new port.
                InfoBridge::ForwardDelay(0),
            ]),
        ),
        LinkKind::Vxlan { vni, port, local } => {
            let mut options = vec![
                InfoVxlan::Id(*vni),
                InfoVxlan::Port(*port),
                match local {
                    IpAddr::V4(local) => InfoVxlan::Local(*local),
                    IpAddr::V6(local) => InfoVxlan::Local6(*local),
                },
                InfoVxlan::Learning(false), // All FDB entries come from the managers.
                InfoVxlan::PortRange(VXLAN_SOURCE_PORTS),
            ];
            options.extend(parent.map(InfoVxlan::Link));
            (InfoKind::Vxlan, InfoData::Vxlan(options))
        }
        LinkKind::Tap | LinkKind::Veth | LinkKind::Other(_) => return None,
    };
    let mut message = LinkMessage::default();
    message.attributes = vec![
        LinkAttribute::IfName(name.as_str().to_owned()),
        LinkAttribute::LinkInfo(vec![LinkInfo::Kind(info_kind), LinkInfo::Data(data)]),
    ];
    // A bridge that a user has named lacks our prefix, so its link group identifies it.
    if !name.has_our_prefix() {
        message.attributes.push(NAMED_GROUP);
    }
    Some(Request { message: RouteNetlinkMessage::NewLink(message), flags: CREATE })
}

/// Creates a link of a kind that needs no options.
pub(crate) fn add_plain_link(name: &LinkName, kind: InfoKind) -> Request {
    let mut message = LinkMessage::default();
    let info = LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind)]);
    message.attributes = vec![LinkAttribute::IfName(name.as_str().to_owned()), info];
    Request { message: RouteNetlinkMessage::NewLink(message), flags: CREATE }
}

/// An interface in a container's namespace.
pub(crate) struct ContainerInterface<'a> {
    pub(crate) name: &'a str,
    pub(crate) mac: Mac,
    pub(crate) mtu: u32,
    pub(crate) namespace: BorrowedFd<'a>,
}

impl ContainerInterface<'_> {
    fn attributes(&self) -> Vec<LinkAttribute> {
        vec![
            LinkAttribute::IfName(self.name.to_owned()),
            LinkAttribute::Address(self.mac.to_vec()),
            LinkAttribute::Mtu(self.mtu),
            LinkAttribute::NetNsFd(self.namespace.as_raw_fd()),
        ]
    }
}

/// Creates a veth pair: `name` on the bridge, and `peer_end` in a container. The latter must be
/// activated from inside, because the kernel rejects a peer that is up.
pub(crate) fn add_veth(name: &LinkName, bridge: u32, peer_end: &ContainerInterface<'_>) -> Request {
    // A veth device uses one queue. Unless that is specified, the kernel allocates one per
    // processor, and waits for an RCU grace period to disable the others.
    let queues = [LinkAttribute::NumTxQueues(1), LinkAttribute::NumRxQueues(1)];
    let mut peer = LinkMessage::default();
    peer.attributes = peer_end.attributes();
    peer.attributes.extend(queues.clone());
    let mut message = LinkMessage::default();
    message.attributes = queues.into();
    message.attributes.extend([
        LinkAttribute::IfName(name.as_str().to_owned()),
        LinkAttribute::Mtu(peer_end.mtu),
        LinkAttribute::Controller(bridge),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer))),
        ]),
    ]);
    Request { message: RouteNetlinkMessage::NewLink(message), flags: CREATE }
}

/// Creates a macvlan or ipvlan interface of a container on the link with the index `parent`.
pub(crate) fn add_macvlan_or_ipvlan(
    parent: u32,
    kind: InfoKind,
    data: InfoData,
    interface: &ContainerInterface<'_>,
) -> Request {
    let mut message = LinkMessage::default();
    message.attributes = interface.attributes();
    if kind == InfoKind::IpVlan {
        // An ipvlan interface uses the MAC address of its parent.
        message.attributes.retain(|attribute| !matches!(attribute, LinkAttribute::Address(_)));
    }
    let info = vec![LinkInfo::Kind(kind), LinkInfo::Data(data)];
    message.attributes.extend([LinkAttribute::Link(parent), LinkAttribute::LinkInfo(info)]);
    Request { message: RouteNetlinkMessage::NewLink(message), flags: CREATE }
}

/// Disables automatic IPv6 addresses. Fails without IPv6.
pub(crate) fn disable_automatic_addresses(index: u32) -> Request {
    let ipv6 = AfSpecUnspec::Inet6(vec![AfSpecInet6::AddrGenMode(In6AddrGenMode::None)]);
    set_link(index, vec![LinkAttribute::AfSpecUnspec(vec![ipv6])], LinkState::Unchanged)
}

/// Whether a request brings a link up or down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkState {
    Up,
    Down,
    Unchanged,
}

pub(crate) fn set_link(index: u32, attributes: Vec<LinkAttribute>, state: LinkState) -> Request {
    let mut message = LinkMessage::default();
    message.header.index = index;
    if state != LinkState::Unchanged {
        message.header.change_mask = LinkFlags::Up;
        message.header.flags =
            if state == LinkState::Up { LinkFlags::Up } else { LinkFlags::empty() };
    }
    message.attributes = attributes;
    Request { message: RouteNetlinkMessage::SetLink(message), flags: NO_FLAGS }
}

/// Configures a link as port of its bridge. Only `NewLink` passes such settings on to the bridge.
pub(crate) fn set_port(index: u32, port: &BridgePort) -> Request {
    let settings = vec![
        InfoBridgePort::Learning(port.learns),
        InfoBridgePort::UnicastFlood(port.floods),
        InfoBridgePort::MulticastFlood(port.floods),
        InfoBridgePort::BroadcastFlood(port.floods),
        InfoBridgePort::NeighSupress(port.suppresses_discovery),
        InfoBridgePort::Isolated(port.is_isolated),
        InfoBridgePort::HairpinMode(port.is_hairpin),
    ];
    let mut message = LinkMessage::default();
    message.header.index = index;
    message.attributes = vec![LinkAttribute::LinkInfo(vec![
        LinkInfo::PortKind(InfoPortKind::Bridge),
        LinkInfo::PortData(InfoPortData::BridgePort(settings)),
    ])];
    Request { message: RouteNetlinkMessage::NewLink(message), flags: NO_FLAGS }
}

/// Whether the group of a link shows that it is ours, whatever its name is.
pub(crate) fn has_our_group(link: &LinkMessage) -> bool {
    link.attributes.contains(&NAMED_GROUP) || link.attributes.contains(&DELETION_GROUP)
}

/// Marks a link for [`delete_marked_links`].
pub(crate) fn mark_link(name: &LinkName) -> Request {
    let name = LinkAttribute::IfName(name.as_str().to_owned());
    // With the index 0, the kernel finds the link by its name.
    set_link(0, vec![name, DELETION_GROUP], LinkState::Unchanged)
}

/// Deletes all marked links in one request, because the kernel waits for an RCU grace period once
/// per request.
pub(crate) fn delete_marked_links() -> Request {
    let mut message = LinkMessage::default();
    message.attributes = vec![DELETION_GROUP];
    Request { message: RouteNetlinkMessage::DelLink(message), flags: NO_FLAGS }
}

pub(crate) fn delete_link(name: &LinkName) -> Request {
    let mut message = LinkMessage::default();
    message.attributes = vec![LinkAttribute::IfName(name.as_str().to_owned())];
    Request { message: RouteNetlinkMessage::DelLink(message), flags: NO_FLAGS }
}

pub(crate) fn traffic_control(link: u32, parent: TcHandle, kind: &str) -> TcMessage {
    let mut message = TcMessage::with_index(link.cast_signed());
    message.header.parent = parent;
    message.attributes.push(TcAttribute::Kind(kind.to_owned()));
    message
}

/// Adds the queueing discipline `clsact`, which has hooks for filters in both directions.
pub(crate) fn add_filter_hooks(link: u32) -> Request {
    let mut hooks = traffic_control(link, TcHandle::CLSACT, "clsact");
    hooks.header.handle.major = TcHandle::CLSACT.major;
    let message = RouteNetlinkMessage::NewQueueDiscipline(hooks);
    Request { message, flags: NLM_F_CREATE | NLM_F_EXCL }
}

pub(crate) fn add_address(index: u32, address: IpNet) -> Request {
    let message = RouteNetlinkMessage::NewAddress(address_message(index, address));
    Request { message, flags: CREATE_OR_REPLACE }
}

pub(crate) fn delete_address(index: u32, address: IpNet) -> Request {
    let message = RouteNetlinkMessage::DelAddress(address_message(index, address));
    Request { message, flags: NO_FLAGS }
}

fn address_message(index: u32, address: IpNet) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.index = index;
    message.header.family = family(address.addr());
    message.header.prefix_len = address.prefix_len();
    message.attributes =
        vec![AddressAttribute::Local(address.addr()), AddressAttribute::Address(address.addr())];
    match address {
        IpNet::V4(address) if address.prefix_len() < 31 => {
            message.attributes.push(AddressAttribute::Broadcast(address.broadcast()));
        }
        // Subnets of /31 and /32 have no broadcast address.
        IpNet::V4(_) => {}
        // Addresses are unique, so duplicate address detection is skipped.
        IpNet::V6(_) => {
            message.header.flags = AddressHeaderFlags::Nodad;
            message.attributes.push(AddressAttribute::Flags(AddressFlags::Nodad));
        }
    }
    message
}

pub(crate) fn add_port_mac(port: u32, mac: Mac) -> Request {
    add_entry(port_entry(port, mac))
}

pub(crate) fn delete_port_mac(port: u32, mac: Mac) -> Request {
    delete_entry(port_entry(port, mac))
}

/// A static entry (`Noarp`) in the FDB of the port's bridge (`Controller`).
fn port_entry(port: u32, mac: Mac) -> NeighbourMessage {
    fdb_base(port, mac, NeighbourFlags::Controller, NeighbourState::Noarp)
}

/// The location of a MAC address: a node, and the device through which packets to it must leave.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteNode {
    pub(crate) address: IpAddr,
    pub(crate) device: Option<u32>,
}

pub(crate) fn add_tunnel_mac(tunnel: u32, mac: Mac, node: RemoteNode) -> Request {
    add_entry(tunnel_entry(tunnel, mac, node))
}

pub(crate) fn delete_tunnel_mac(tunnel: u32, mac: Mac, node: RemoteNode) -> Request {
    delete_entry(tunnel_entry(tunnel, mac, node))
}

/// An entry in the VXLAN device's own FDB, which leads to another node and never expires.
fn tunnel_entry(tunnel: u32, mac: Mac, node: RemoteNode) -> NeighbourMessage {
    let mut message = fdb_base(tunnel, mac, NeighbourFlags::Own, NeighbourState::Permanent);
    message.attributes.push(NeighbourAttribute::Destination(node.address.into()));
    message.attributes.extend(node.device.map(NeighbourAttribute::IfIndex));
    message
}

fn fdb_base(link: u32, mac: Mac, flags: NeighbourFlags, state: NeighbourState) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = link;
    message.header.state = state;
    message.header.flags = flags;
    message.attributes = vec![NeighbourAttribute::LinkLayerAddress(mac.to_vec())];
    message
}

pub(crate) fn add_neighbor(index: u32, address: IpAddr, mac: Mac) -> Request {
    let mut message = neighbor(index, address);
    message.header.state = NeighbourState::Permanent;
    message.attributes.push(NeighbourAttribute::LinkLayerAddress(mac.to_vec()));
    add_entry(message)
}

pub(crate) fn delete_neighbor(index: u32, address: IpAddr) -> Request {
    delete_entry(neighbor(index, address))
}

fn neighbor(index: u32, address: IpAddr) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family(address);
    message.header.ifindex = index;
    message.attributes = vec![NeighbourAttribute::Destination(address.into())];
    message
}

fn add_entry(message: NeighbourMessage) -> Request {
    Request { message: RouteNetlinkMessage::NewNeighbour(message), flags: CREATE_OR_REPLACE }
}

fn delete_entry(message: NeighbourMessage) -> Request {
    Request { message: RouteNetlinkMessage::DelNeighbour(message), flags: NO_FLAGS }
}

/// Adds a route with a gateway, or an on-link route.
pub(crate) fn add_route(index: u32, destination: IpNet, gateway: Option<IpAddr>) -> Request {
    replace_route(route_message(index, destination, gateway))
}

fn replace_route(route: RouteMessage) -> Request {
    Request { message: RouteNetlinkMessage::NewRoute(route), flags: CREATE_OR_REPLACE }
}

fn route_message(index: u32, destination: IpNet, gateway: Option<IpAddr>) -> RouteMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(destination.addr());
    message.header.destination_prefix_length = destination.prefix_len();
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Static;
    message.header.kind = RouteType::Unicast;
    // Only IPv4 distinguishes on-link routes by their scope.
    message.header.scope = match (gateway, destination) {
        (None, IpNet::V4(_)) => RouteScope::Link,
        (Some(_), _) | (None, IpNet::V6(_)) => RouteScope::Universe,
    };
    message.attributes.push(RouteAttribute::Oif(index));
    let is_default_route = destination.prefix_len() == 0;
    if !is_default_route {
        message.attributes.push(RouteAttribute::Destination(destination.network().into()));
    }
    message.attributes.extend(gateway.map(|gateway| RouteAttribute::Gateway(gateway.into())));
    message
}

/// Replaces the kernel's route for an address with one that has this MTU, or else that of the link.
pub(crate) fn set_subnet_mtu(index: u32, address: IpNet, mtu: Option<u32>) -> Request {
    let mut route = route_message(index, address, None);
    route.header.protocol = RouteProtocol::Kernel;
    route.attributes.push(RouteAttribute::PrefSource(address.addr().into()));
    route.attributes.extend(mtu.map(|mtu| RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)])));
    replace_route(route)
}

/// Requests the route to an address.
pub(crate) fn route_to(address: IpAddr) -> RouteNetlinkMessage {
    let mut message = RouteMessage::default();
    message.header.address_family = family(address);
    message.header.destination_prefix_length = if address.is_ipv4() { 32 } else { 128 };
    message.attributes = vec![RouteAttribute::Destination(address.into())];
    RouteNetlinkMessage::GetRoute(message)
}

fn family(address: IpAddr) -> AddressFamily {
    match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}
