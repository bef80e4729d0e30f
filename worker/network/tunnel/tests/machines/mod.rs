//! Machines as network namespaces connected by a cable, each with a tunnel.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use test_machine::capture::Frame;
use test_machine::network::Subnet;
use test_machine::{Namespace, Network, has_namespaces};
use tunnel::{DesiredTunnels, EncryptedNetwork, NeighborEntry, PeerNode, PrivateKey, Tunnel};
use types::network::endpoint_mac;

const DEVICE: &str = "swt4096";
const VNI: u32 = 4096;
/// The cable's MTU of 1500 bytes minus the headers of IPv6, UDP and WireGuard, and of IPv4, UDP,
/// VXLAN and Ethernet inside.
const MTU: u32 = 1500 - 40 - 8 - 32 - 36 - 14;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Family {
    V4,
    V6,
}

/// The address of a machine on the encrypted network.
pub(crate) fn overlay_address(index: u32, family: Family) -> IpAddr {
    let last = u8::try_from(index).unwrap();
    if family == Family::V6 {
        Ipv6Addr::new(0xfd09, 0, 0, 0, 0, 0, 0, last.into()).into()
    } else {
        Ipv4Addr::new(10, 9, 0, last).into()
    }
}

/// The address of a machine on the cable.
fn underlay_address(index: u32, family: Family) -> IpAddr {
    let number = u8::try_from(index).unwrap();
    if family == Family::V6 {
        Subnet::NODES.address_v6(number).into()
    } else {
        Subnet::NODES.address(number).into()
    }
}

pub(crate) struct Machines {
    pub(crate) a: Machine,
    pub(crate) b: Machine,
    /// The address family on the cable.
    family: Family,
    _network: Network,
}

pub(crate) struct Machine {
    index: u32,
    pub(crate) namespace: Namespace,
    pub(crate) keys: Vec<PrivateKey>,
    /// Misconfigures this machine: the other machine's address belongs to the node with this index.
    pub(crate) owner_of_peer_address: Option<u32>,
    tunnel: Option<Tunnel>,
}

impl Machines {
    /// Creates the machines `a` and `b` with the indexes 1 and 2. Without support for namespaces,
    /// prints the reason and returns `None`.
    pub(crate) fn new() -> Option<Self> {
        if !has_namespaces() {
            return None;
        }
        let network = Network::new().unwrap();
        let machine = |index| Machine {
            index,
            namespace: network.machine(u8::try_from(index).unwrap()).unwrap(),
            keys: vec![PrivateKey::generate()],
            owner_of_peer_address: None,
            tunnel: None,
        };
        Some(Self { a: machine(1), b: machine(2), family: Family::V4, _network: network })
    }

    /// Starts both tunnels, which use `family` on the cable, and assigns the overlay addresses.
    pub(crate) fn connect(&mut self, family: Family) {
        self.family = family;
        for machine in [&mut self.a, &mut self.b] {
            let tunnel = machine.run(|| Tunnel::start(tunnel::PORT).unwrap());
            machine.tunnel = Some(tunnel);
        }
        self.update();
        for machine in [&self.a, &self.b] {
            let index = machine.index;
            let mac = endpoint_mac(overlay_address(index, Family::V4))
                .map(|byte| format!("{byte:02x}"))
                .join(":");
            for arguments in [
                format!("link set {DEVICE} address {mac} mtu {MTU}"),
                format!("addr add {}/24 dev {DEVICE}", overlay_address(index, Family::V4)),
                format!("addr add {}/64 dev {DEVICE} nodad", overlay_address(index, Family::V6)),
                format!("link set {DEVICE} up"),
            ] {
                machine.namespace.ip(&arguments).unwrap();
            }
        }
    }

    /// Applies the current keys and address owners to both tunnels.
    pub(crate) fn update(&self) {
        for (machine, other) in [(&self.a, &self.b), (&self.b, &self.a)] {
            let desired = machine.desired(other, self.family);
            let errors = machine.run(|| machine.tunnel().update(&desired));
            assert!(errors.is_empty(), "{errors:?}");
        }
    }
}

impl Machine {
    fn desired(&self, other: &Self, family: Family) -> DesiredTunnels {
        let neighbor = |index: u32, peer| NeighborEntry {
            mac: endpoint_mac(overlay_address(index, Family::V4)),
            addresses: vec![overlay_address(index, Family::V4), overlay_address(index, Family::V6)],
            peer,
        };
        let owner = self.owner_of_peer_address.unwrap_or(other.index);
        DesiredTunnels {
            index: self.index,
            keys: self.keys.clone(),
            peers: vec![PeerNode {
                index: other.index,
                address: underlay_address(other.index, family),
                port: tunnel::PORT,
                seen_address: None,
                is_relay: false,
                keys: other.keys.iter().map(PrivateKey::public).collect(),
            }],
            is_mesh: false,
            port: None,
            networks: vec![EncryptedNetwork {
                vni: VNI,
                device: DEVICE.to_owned(),
                mtu: MTU,
                neighbors: vec![neighbor(self.index, None), neighbor(other.index, Some(owner))],
            }],
        }
    }

    pub(crate) fn tunnel(&self) -> &Tunnel {
        self.tunnel.as_ref().expect("connected")
    }

    pub(crate) fn stop(&mut self) {
        self.tunnel = None;
    }

    /// Runs `work` on a thread in the machine.
    pub(crate) fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.namespace.inside(|| Ok(work())).unwrap()
    }
}

/// Whether a frame was captured on the cable. Frames on the TAP device have MAC addresses of the
/// encrypted network, which start with 02:42.
pub(crate) fn is_underlay(frame: &Frame) -> bool {
    let is_overlay = |mac: &[u8]| mac[..2] == [0x02, 0x42];
    !is_overlay(&frame.bytes[..6]) && !is_overlay(&frame.bytes[6..12])
}

/// Whether a frame is ARP, ICMPv6 or multicast that machines send automatically.
pub(crate) fn is_link_control(frame: &Frame) -> bool {
    let ether_type = &frame.bytes[12..14];
    let is_igmp = ether_type == [0x08, 0x00] && frame.bytes[23] == 2; // IPv4's protocol field
    let is_arp = ether_type == [0x08, 0x06];
    // The next header is ICMPv6 (58), or the hop-by-hop options (0) of a multicast report.
    let is_icmpv6 = ether_type == [0x86, 0xdd] && matches!(frame.bytes[20], 58 | 0);
    is_arp || is_igmp || is_icmpv6
}
