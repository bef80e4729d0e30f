//! Reads and changes the links of this node, finds the MTU between the nodes, and creates macvlan
//! and ipvlan interfaces. A "port" is the node's end of a container's veth pair.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use netlink_packet_route::link::{
    InfoData, InfoIpVlan, InfoKind, InfoMacVlan, IpVlanMode, MacVlanMode,
};
use rustix::io::Errno;

use crate::inputs::NetworkInputs;
use crate::machine::{ContainerEnd, FailedChange, KernelNetwork};
use crate::message::{self, ContainerInterface};
use crate::mtu::{MTU_DEFAULT, Underlay, path, smallest_mtu};
use crate::observe::{LinkAddress, Observed, Scope};
use crate::path_mtu::PathMtu;
use crate::plan::Change;
use crate::records::Record;
use crate::sandbox::{DeviceKind, Interface, Sandbox, requested_mtu};
use crate::socket::Notifications;
use crate::state::{KernelSettings, KernelState, LinkKind, LinkName};
use crate::{Error, namespace};

/// Until both ends of a path know that it has shrunk, one drops the large datagrams of the other.
const WATCH_PERIOD: Duration = Duration::from_secs(4);

/// The links, with the notifications of the kernel about their changes.
pub(super) struct Links {
    pub(super) kernel: KernelNetwork,
    pub(super) notifications: Notifications,
    /// The network between the nodes.
    pub(super) underlay: Underlay,
    pub(super) path_mtu: PathMtu,
    /// The MTU of the devices towards other nodes.
    device_mtu: u32,
    /// The local and remote address for each other node.
    paths: Vec<(IpAddr, IpAddr)>,
    watched_at: Instant,
    /// The kernel's settings, such as IPv6 support, from which the last applied state was derived.
    pub(super) settings: KernelSettings,
}

impl Links {
    pub(super) fn open() -> io::Result<Self> {
        Ok(Self {
            kernel: KernelNetwork::open()?,
            notifications: Notifications::open()?,
            underlay: Underlay::default(),
            path_mtu: PathMtu::open(),
            device_mtu: MTU_DEFAULT,
            paths: Vec::new(),
            watched_at: Instant::now(),
            settings: KernelSettings::default(),
        })
    }

    /// Discards pending notifications, and returns whether one of them can be relevant. Those about
    /// neighbors on the machine's own interfaces are not: a busy machine sends them all the time.
    /// Without `ours`, the state of our links, every notification counts.
    pub(super) fn drain_notifications(&self, ours: Option<&KernelState>) -> bool {
        self.notifications.drain(|index| {
            let (Some(name), Some(our_state)) = (self.kernel.name(index), ours) else {
                return false;
            };
            !name.has_our_prefix() && !our_state.links.contains_key(name)
        })
    }

    /// Makes the kernel report now that the ports of a container are up. Those notifications would
    /// otherwise follow within a second, and look like changes of another program.
    pub(super) fn await_carriers(&mut self, sandbox: &Sandbox) {
        for port in sandbox.interfaces.iter().filter_map(Interface::port) {
            self.kernel.await_carrier(port);
        }
    }

    pub(super) fn observe(&mut self) -> Result<Observed, Error> {
        self.kernel.observe(Scope::Everything).map_err(Error::kernel("read the node's links"))
    }

    /// Applies changes on the node, and returns the rejected ones. The other end of each new veth
    /// pair is created in the namespace of its container.
    pub(super) fn apply(
        &mut self,
        changes: &[Change],
        running: &[Arc<Record>],
    ) -> Result<Vec<FailedChange>, Error> {
        let new_ports: BTreeSet<&LinkName> = changes
            .iter()
            .filter_map(|change| match change {
                Change::AddLink(name, link) if link.kind == LinkKind::Veth => Some(name),
                _ => None,
            })
            .collect();
        let mut containers: BTreeMap<&LinkName, (OwnedFd, &Interface)> = BTreeMap::new();
        for record in running {
            for interface in &record.sandbox.interfaces {
                let Some(port) = interface.port().filter(|port| new_ports.contains(port)) else {
                    continue;
                };
                // Without a namespace, as for a container that has ended, the port is rejected.
                if let Some(process) = record.process
                    && let Ok(namespace) = namespace::of_process(process.pid)
                {
                    containers.insert(port, (namespace, interface));
                }
            }
        }
        let container_end = |port: &LinkName| {
            let (namespace, interface) = containers.get(port)?;
            Some(ContainerEnd { namespace, name: &interface.name, mac: interface.mac })
        };
        self.kernel.apply(changes, &container_end).map_err(Error::kernel("change the node's links"))
    }

    /// Determines the smallest path MTU to other nodes. Returns whether it has changed.
    pub(super) fn update_underlay(&mut self, inputs: &NetworkInputs, observed: &Observed) -> bool {
        // Packets of containers never leave through a loopback interface.
        let devices = observed.addresses.iter().filter(|LinkAddress { address, link, .. }| {
            inputs.data_path.contains(&address.addr()) && !observed.loopbacks.contains(link)
        });
        let mut mtus: Vec<u32> = devices.map(|device| device.mtu).collect();
        self.device_mtu = smallest_mtu(mtus.iter().copied());
        let peers = inputs.endpoints.peers.values();
        let paths: Vec<_> = peers
            // In a mesh, the addresses of peers can be those of another private network.
            .filter(|peer| peer.node != inputs.node && !inputs.endpoints.is_mesh())
            .filter_map(|peer| path(&inputs.data_path, &peer.data_path))
            .collect();
        if paths != self.paths {
            self.paths = paths;
            self.probe_paths();
        }
        let has_only_ipv6 =
            inputs.data_path.iter().all(IpAddr::is_ipv6) && !inputs.data_path.is_empty();
        let has_ipv6 = has_only_ipv6 || self.paths.iter().any(|(_, remote)| remote.is_ipv6());
        mtus.extend(self.paths.iter().filter_map(|(_, remote)| self.kernel.route_mtu(*remote)));
        let previous = self.underlay;
        self.underlay = Underlay { mtu: smallest_mtu(mtus.into_iter()), has_ipv6 };
        self.underlay != previous
    }

    /// Limits the MTU of the routes to the ingress network. On a path with a small MTU, the ingress
    /// bridge accepts larger packets than VXLAN can carry. The VXLAN device then sends ICMP
    /// "fragmentation needed", but that does not get through the NAT of a published port. With the
    /// real limit in its route, the node sends the ICMP message by itself.
    pub(super) fn limit_ingress_route(&mut self, inputs: &NetworkInputs) -> io::Result<()> {
        let Some(ingress) = inputs.ingress() else { return Ok(()) };
        let is_encrypted = ingress.spec.encrypted;
        let payload = self.underlay.payload_bytes_max(is_encrypted);
        let is_limited = payload < self.underlay.overlay_mtu(is_encrypted, requested_mtu(ingress));
        let mtu = if is_limited && !is_encrypted { Some(payload) } else { None };
        let index = self.kernel.index(&LinkName::ingress())?;
        // IPv6 is skipped, because the limit is below its minimum MTU.
        for subnet in ingress.subnets.iter().filter(|subnet| subnet.gateway.is_ipv4()) {
            let address = IpNet::new(subnet.gateway, subnet.subnet.prefix_len());
            let request = message::set_subnet_mtu(index, address.map_err(io::Error::other)?, mtu);
            self.kernel.execute_one(request)?;
        }
        Ok(())
    }

    /// Lets the routers between the nodes report a smaller MTU than that of the devices.
    pub(super) fn probe_paths(&mut self) {
        self.path_mtu.probe(&self.paths, self.device_mtu);
    }

    /// The time of the next [`Self::watch_paths`]; `None` without other nodes.
    pub(super) fn watch_at(&self) -> Option<Instant> {
        (!self.paths.is_empty()).then_some(self.watched_at + WATCH_PERIOD)
    }

    /// Sends probes with the present MTU, so that routers only answer if a path has shrunk.
    pub(super) fn watch_paths(&mut self) {
        if self.watch_at().is_some_and(|due| due <= Instant::now()) {
            self.watched_at = Instant::now();
            self.path_mtu.probe(&self.paths, self.underlay.mtu);
        }
    }

    /// Creates a macvlan or ipvlan interface of a container. `network` is the name of its network.
    pub(super) fn add_macvlan_or_ipvlan(
        &mut self,
        interface: &Interface,
        namespace: &OwnedFd,
        mtu: u32,
        network: &str,
        (parent, kind, mode): (&LinkName, DeviceKind, &str),
    ) -> Result<(), Error> {
        let unknown_mode = |option, allowed| Error::InvalidMode {
            network: network.to_owned(),
            option,
            mode: mode.to_owned(),
            allowed,
        };
        let (info_kind, data, driver) = match kind {
            DeviceKind::Macvlan => {
                let allowed = "bridge, private, vepa, passthru";
                let parsed =
                    macvlan_mode(mode).ok_or_else(|| unknown_mode("macvlan_mode", allowed))?;
                let data = InfoData::MacVlan(vec![InfoMacVlan::Mode(parsed)]);
                (InfoKind::MacVlan, data, "macvlan")
            }
            DeviceKind::Ipvlan => {
                let parsed =
                    ipvlan_mode(mode).ok_or_else(|| unknown_mode("ipvlan_mode", "l2, l3, l3s"))?;
                let data = InfoData::IpVlan(vec![InfoIpVlan::Mode(parsed)]);
                (InfoKind::IpVlan, data, "ipvlan")
            }
        };
        let device = self.kernel.index(parent).map_err(|_| Error::UnknownParent {
            network: network.to_owned(),
            parent: parent.to_string(),
        })?;
        let inner = ContainerInterface {
            name: &interface.name,
            mac: interface.mac,
            mtu,
            namespace: namespace.as_fd(),
        };
        let request = message::add_macvlan_or_ipvlan(device, info_kind, data, &inner);
        match self.kernel.execute_one(request) {
            // An earlier call has created the interface.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) if error.raw_os_error() == Some(Errno::OPNOTSUPP.raw_os_error()) => {
                Err(Error::Unsupported(driver))
            }
            result => result.map_err(Error::kernel("create an interface on the parent interface")),
        }
    }
}

/// Parses the driver option. Here and for ipvlan, an empty text selects the default.
fn macvlan_mode(text: &str) -> Option<MacVlanMode> {
    Some(match text {
        "" | "bridge" => MacVlanMode::Bridge,
        "private" => MacVlanMode::Private,
        "vepa" => MacVlanMode::Vepa,
        "passthru" => MacVlanMode::Passthrough,
        _ => return None,
    })
}

fn ipvlan_mode(text: &str) -> Option<IpVlanMode> {
    Some(match text {
        "" | "l2" => IpVlanMode::L2,
        "l3" => IpVlanMode::L3,
        "l3s" => IpVlanMode::L3S,
        _ => return None,
    })
}
