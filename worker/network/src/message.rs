//! Netlink messages for changes. Numbers such as `index`, `bridge` and `tunnel` are interface
//! indices. An FDB is the forwarding database of a bridge or a VXLAN device.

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
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use types::network::Mac;

use crate::socket::Request;
use crate::state::{BridgePort, LinkKind, LinkName};

mod return_path;
mod reverse_path;

pub(crate) use return_path::route_replies;
pub(crate) use reverse_path::{add_reverse_path, add_reverse_path_rule, delete_reverse_path_rule};

/// Flags of a request that fails if the object exists, and of one that replaces the object.
const CREATE: u16 = NLM_F_CREATE | NLM_F_EXCL;
const CREATE_OR_REPLACE: u16 = NLM_F_CREATE | NLM_F_REPLACE;

/// Creates a bridge or a VXLAN device; `None` for other kinds. A VXLAN device sends only through
/// the link with the index `device`, if there is one.
pub(crate) fn add_link(name: &LinkName, kind: &LinkKind, device: Option<u32>) -> Option<Request> {
    let (kind, data) = match kind {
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
                InfoVxlan::Learning(false),
            ];
            options.extend(device.map(InfoVxlan::Link));
            (InfoKind::Vxlan, InfoData::Vxlan(options))
        }
        LinkKind::Tap | LinkKind::Veth | LinkKind::Other(_) => return None,
    };
    let mut message = LinkMessage::default();
    message.attributes = vec![
        LinkAttribute::IfName(name.as_str().to_owned()),
        LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind), LinkInfo::Data(data)]),
    ];
    // A bridge that a user has named lacks our prefix, so its link group identifies it.
    if !name.has_our_prefix() {
        message.attributes.push(NAMED);
    }
    Some(Request { message: RouteNetlinkMessage::NewLink(message), flags: CREATE })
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

/// Creates a veth pair: `name` on the bridge, and `inner` in a container. The latter must be
/// activated from inside, because the kernel rejects a peer that is up.
pub(crate) fn add_veth(name: &LinkName, bridge: u32, inner: &ContainerInterface<'_>) -> Request {
    // A veth device uses one queue. Unless that is specified, the kernel allocates one per
    // processor, and waits for an RCU grace period to disable the others.
    let queues = [LinkAttribute::NumTxQueues(1), LinkAttribute::NumRxQueues(1)];
    let mut peer = LinkMessage::default();
    peer.attributes = inner.attributes();
    peer.attributes.extend(queues.clone());
    let mut message = LinkMessage::default();
    message.attributes = queues.into();
    message.attributes.extend([
        LinkAttribute::IfName(name.as_str().to_owned()),
        LinkAttribute::Mtu(inner.mtu),
        LinkAttribute::Controller(bridge),
        LinkAttribute::LinkInfo(vec![
            LinkInfo::Kind(InfoKind::Veth),
            LinkInfo::Data(InfoData::Veth(InfoVeth::Peer(peer))),
        ]),
    ]);
    Request { message: RouteNetlinkMessage::NewLink(message), flags: CREATE }
}

/// Creates a macvlan or ipvlan interface of a container on the link with the index `parent`.
pub(crate) fn add_on_device(
    parent: u32,
    kind: InfoKind,
    data: InfoData,
    inner: &ContainerInterface<'_>,
) -> Request {
    let mut message = LinkMessage::default();
    message.attributes = inner.attributes();
    if kind == InfoKind::IpVlan {
        // An ipvlan interface uses the MAC address of its parent.
        message.attributes.retain(|attribute| !matches!(attribute, LinkAttribute::Address(_)));
    }
    message.attributes.push(LinkAttribute::Link(parent));
    message
        .attributes
        .push(LinkAttribute::LinkInfo(vec![LinkInfo::Kind(kind), LinkInfo::Data(data)]));
    Request { message: RouteNetlinkMessage::NewLink(message), flags: CREATE }
}

/// Disables automatic IPv6 addresses. Fails without IPv6.
pub(crate) fn disable_automatic_addresses(index: u32) -> Request {
    let none = AfSpecInet6::AddrGenMode(In6AddrGenMode::None);
    let spec = LinkAttribute::AfSpecUnspec(vec![AfSpecUnspec::Inet6(vec![none])]);
    set_link(index, vec![spec], LinkState::Unchanged)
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
    Request { message: RouteNetlinkMessage::SetLink(message), flags: 0 }
}

/// Configures a link as port of its bridge.
pub(crate) fn set_port(index: u32, port: &BridgePort) -> Request {
    let flags = vec![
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
        LinkInfo::PortData(InfoPortData::BridgePort(flags)),
    ])];
    Request { message: RouteNetlinkMessage::NewLink(message), flags: 0 }
}

/// Link group of the links to delete. To avoid groups of others, the number is ASCII for "swrm".
const MARKED: LinkAttribute = LinkAttribute::Group(0x7377_726d);

/// Link group of the bridges that users have named, set at their creation: ASCII for "swbr".
pub const NAMED_BRIDGE_GROUP: u32 = 0x7377_6272;
const NAMED: LinkAttribute = LinkAttribute::Group(NAMED_BRIDGE_GROUP);

/// Whether the group of a link shows that it is ours, whatever its name is.
pub(crate) fn has_our_group(link: &LinkMessage) -> bool {
    link.attributes.contains(&NAMED) || link.attributes.contains(&MARKED)
}

/// Marks a link for [`delete_marked_links`].
pub(crate) fn mark_link(name: &LinkName) -> Request {
    let name = LinkAttribute::IfName(name.as_str().to_owned());
    // With the index 0, the kernel finds the link by its name.
    set_link(0, vec![name, MARKED], LinkState::Unchanged)
}

/// Deletes all marked links in one request, because the kernel waits for the users of deleted links
/// once per request.
pub(crate) fn delete_marked_links() -> Request {
    let mut message = LinkMessage::default();
    message.attributes = vec![MARKED];
    Request { message: RouteNetlinkMessage::DelLink(message), flags: 0 }
}

pub(crate) fn delete_link(name: &LinkName) -> Request {
    let mut message = LinkMessage::default();
    message.attributes = vec![LinkAttribute::IfName(name.as_str().to_owned())];
    Request { message: RouteNetlinkMessage::DelLink(message), flags: 0 }
}

pub(crate) fn add_address(index: u32, address: IpNet) -> Request {
    let message = RouteNetlinkMessage::NewAddress(address_message(index, address));
    Request { message, flags: CREATE_OR_REPLACE }
}

pub(crate) fn delete_address(index: u32, address: IpNet) -> Request {
    Request { message: RouteNetlinkMessage::DelAddress(address_message(index, address)), flags: 0 }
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

/// Adds an FDB entry: a MAC address on a bridge port.
pub(crate) fn add_port_mac(port: u32, mac: Mac) -> Request {
    let state = NeighbourState::Noarp;
    add_entry(fdb_entry(port, mac, None, NeighbourFlags::Controller, state))
}

pub(crate) fn delete_port_mac(port: u32, mac: Mac) -> Request {
    let state = NeighbourState::Noarp;
    delete_entry(fdb_entry(port, mac, None, NeighbourFlags::Controller, state))
}

/// The location of a MAC address: a node, and the device through which packets to it must leave.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RemoteNode {
    pub(crate) address: IpAddr,
    pub(crate) device: Option<u32>,
}

/// Adds an FDB entry: a MAC address on another node.
pub(crate) fn add_tunnel_mac(tunnel: u32, mac: Mac, node: RemoteNode) -> Request {
    let state = NeighbourState::Permanent;
    add_entry(fdb_entry(tunnel, mac, Some(node), NeighbourFlags::Own, state))
}

pub(crate) fn delete_tunnel_mac(tunnel: u32, mac: Mac, node: RemoteNode) -> Request {
    let state = NeighbourState::Permanent;
    delete_entry(fdb_entry(tunnel, mac, Some(node), NeighbourFlags::Own, state))
}

fn fdb_entry(
    index: u32,
    mac: Mac,
    node: Option<RemoteNode>,
    flags: NeighbourFlags,
    state: NeighbourState,
) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = index;
    message.header.state = state;
    message.header.flags = flags;
    message.attributes = vec![NeighbourAttribute::LinkLayerAddress(mac.to_vec())];
    if let Some(RemoteNode { address, device }) = node {
        let address = NeighbourAttribute::Destination(address.into());
        message.attributes.push(address);
        let device = device.map(NeighbourAttribute::IfIndex);
        message.attributes.extend(device);
    }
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
    Request { message: RouteNetlinkMessage::DelNeighbour(message), flags: 0 }
}

/// Adds a route with a gateway, or an on-link route.
pub(crate) fn add_route(index: u32, destination: IpNet, gateway: Option<IpAddr>) -> Request {
    let mut message = RouteMessage::default();
    message.header.address_family = family(destination.addr());
    message.header.destination_prefix_length = destination.prefix_len();
    message.header.table = RouteHeader::RT_TABLE_MAIN;
    message.header.protocol = RouteProtocol::Static;
    message.header.kind = RouteType::Unicast;
    message.header.scope = match (gateway, destination) {
        (None, IpNet::V4(_)) => RouteScope::Link,
        (Some(_), _) | (None, IpNet::V6(_)) => RouteScope::Universe,
    };
    message.attributes.push(RouteAttribute::Oif(index));
    if destination.prefix_len() > 0 {
        message.attributes.push(RouteAttribute::Destination(destination.network().into()));
    }
    message.attributes.extend(gateway.map(|gateway| RouteAttribute::Gateway(gateway.into())));
    Request { message: RouteNetlinkMessage::NewRoute(message), flags: CREATE_OR_REPLACE }
}

/// Replaces the route that the kernel has created for an address, with one that has this MTU.
pub(crate) fn set_subnet_mtu(index: u32, address: IpNet, mtu: Option<u32>) -> Request {
    let mut request = add_route(index, address, None);
    if let RouteNetlinkMessage::NewRoute(route) = &mut request.message {
        route.header.protocol = RouteProtocol::Kernel;
        let source = RouteAttribute::PrefSource(address.addr().into());
        let metrics = mtu.map(|mtu| RouteAttribute::Metrics(vec![RouteMetric::Mtu(mtu)]));
        route.attributes.extend([source].into_iter().chain(metrics));
    }
    request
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
