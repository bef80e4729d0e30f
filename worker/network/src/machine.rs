//! Applies changes to the kernel.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd, OwnedFd};

use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::LinkAttribute;
use netlink_packet_route::route::{RouteAttribute, RouteMetric};
use rustix::io::Errno;

use crate::deletions::Deletions;
use crate::host::InterfaceParameters;
use crate::message::{self, ContainerInterface, LinkState, RemoteNode};
use crate::observe::{self, Observed};
use crate::plan::Change;
use crate::socket::{Request, Socket};
use crate::state::{Link, LinkKind, LinkName};

/// The end of a veth pair that is in a container.
pub(crate) struct ContainerEnd<'a> {
    pub(crate) namespace: &'a OwnedFd,
    pub(crate) name: &'a str,
    pub(crate) mac: types::network::Mac,
}

#[derive(Debug)]
pub(crate) struct FailedChange {
    pub(crate) change: Change,
    pub(crate) errno: Errno,
}

type Rejections = Vec<FailedChange>;

/// Netlink access to the kernel.
#[derive(Debug)]
pub(crate) struct KernelNetwork {
    socket: Socket,
    /// Interface indices, as last observed.
    indices: BTreeMap<LinkName, u32>,
    deletions: Deletions,
    parameters: InterfaceParameters,
}

/// A request, the change that it carries out, and the errors that do not count as a failure.
struct Step<'a> {
    request: Request,
    change: &'a Change,
    tolerated: &'static [Errno],
}

impl KernelNetwork {
    /// Opens a socket in the calling thread's namespace.
    pub(crate) fn open() -> io::Result<Self> {
        Ok(Self {
            socket: Socket::open()?,
            indices: BTreeMap::new(),
            deletions: Deletions::default(),
            parameters: InterfaceParameters::open(),
        })
    }

    pub(crate) fn observe(&mut self) -> io::Result<Observed> {
        let observed = observe::observe(&mut self.socket)?;
        self.indices.clone_from(&observed.indices);
        Ok(observed)
    }

    /// Applies changes, and returns the rejected ones. `container_end` returns the container side
    /// for the host side of a new veth pair.
    pub(crate) fn apply<'a>(
        &mut self,
        changes: &[Change],
        container_end: &dyn Fn(&LinkName) -> Option<ContainerEnd<'a>>,
    ) -> io::Result<Vec<FailedChange>> {
        let mut rejected = Vec::new();
        self.delete_links(changes, &mut rejected)?;
        self.add_links(changes, &mut rejected)?;
        self.add_veth_pairs(changes, container_end, &mut rejected)?;
        self.set_links(changes, &mut rejected)?;
        self.set_entries(changes, &mut rejected)?;
        Ok(rejected)
    }

    /// Sends a single request that is not part of a plan.
    pub(crate) fn execute_one(&mut self, request: Request) -> io::Result<()> {
        self.socket.execute_one(request)
    }

    pub(crate) fn index(&mut self, name: &LinkName) -> io::Result<u32> {
        if let Some(index) = self.indices.get(name) {
            return Ok(*index);
        }
        let index = observe::index_of(&mut self.socket, name)?;
        self.indices.insert(name.clone(), index);
        Ok(index)
    }

    /// The name of a link, as last observed.
    pub(crate) fn name(&self, index: u32) -> Option<&LinkName> {
        let mut all = self.indices.iter();
        all.find_map(|(name, known)| (*known == index).then_some(name))
    }

    /// Makes the kernel complete a pending change of the carrier of a link. Since Linux 6.8, any
    /// query of the link has that effect.
    pub(crate) fn await_carrier(&mut self, name: &LinkName) {
        // A missing link has no carrier to wait for.
        drop(observe::index_of(&mut self.socket, name));
    }

    /// Returns the index of the WireGuard device if `address` belongs to its tunnel. VXLAN must be
    /// bound to the device, or its packets would follow the routes of the machine if the device
    /// disappeared.
    fn wireguard_device(&mut self, address: IpAddr) -> io::Result<Option<u32>> {
        if !tunnel::is_tunnel_address(address) {
            return Ok(None);
        }
        self.index(&LinkName::existing(crate::wireguard::DEVICE)).map(Some)
    }

    /// Returns the MTU of the route to an address, if it has one.
    pub(crate) fn route_mtu(&mut self, address: IpAddr) -> Option<u32> {
        let route = self.socket.get(message::route_to(address)).ok()?;
        let RouteNetlinkMessage::NewRoute(route) = route else { return None };
        route.attributes.iter().find_map(|attribute| match attribute {
            RouteAttribute::Metrics(metrics) => metrics.iter().find_map(|metric| match metric {
                RouteMetric::Mtu(mtu) => Some(*mtu),
                _ => None,
            }),
            _ => None,
        })
    }

    fn run(&mut self, steps: Vec<Step<'_>>, rejected: &mut Rejections) -> io::Result<()> {
        let requests: Vec<Request> = steps.iter().map(|step| step.request.clone()).collect();
        for (position, errno) in self.socket.execute(&requests)? {
            let step = &steps[position];
            if !step.tolerated.contains(&errno) {
                rejected.push(FailedChange { change: step.change.clone(), errno });
            }
        }
        Ok(())
    }

    fn delete_links(&mut self, changes: &[Change], rejected: &mut Rejections) -> io::Result<()> {
        let deleted: Vec<&LinkName> = changes
            .iter()
            .filter_map(|change| match change {
                Change::DeleteLink(name) => Some(name),
                _ => None,
            })
            .collect();
        // This call is fast, but reports no rejections. The requests below delete remaining links.
        self.deletions.delete(&mut self.socket, &deleted)?;
        let mut steps = Vec::new();
        for change in changes {
            if let Change::DeleteLink(name) = change {
                let request = message::delete_link(name);
                steps.push(Step { request, change, tolerated: &[Errno::NODEV] });
                self.indices.remove(name);
            }
        }
        self.run(steps, rejected)
    }

    fn add_links(&mut self, changes: &[Change], rejected: &mut Rejections) -> io::Result<()> {
        let mut steps = Vec::new();
        for change in changes {
            let Change::AddLink(name, link) = change else { continue };
            let device = match link.kind {
                LinkKind::Vxlan { local, .. } => self.wireguard_device(local),
                _ => Ok(None),
            };
            let Ok(device) = device else {
                rejected.push(FailedChange { change: change.clone(), errno: Errno::NODEV });
                continue;
            };
            if let Some(request) = message::add_link(name, &link.kind, device) {
                // If the link was created meanwhile, `set_links` configures it, and the next
                // comparison with the kernel checks it.
                steps.push(Step { request, change, tolerated: &[Errno::EXIST] });
                self.indices.remove(name);
            }
        }
        self.run(steps, rejected)
    }

    fn add_veth_pairs<'a>(
        &mut self,
        changes: &[Change],
        container_end: &dyn Fn(&LinkName) -> Option<ContainerEnd<'a>>,
        rejected: &mut Rejections,
    ) -> io::Result<()> {
        let mut steps = Vec::new();
        for change in changes {
            let Change::AddLink(name, Link { kind: LinkKind::Veth, mtu, port, .. }) = change else {
                continue;
            };
            let bridge = port.as_ref().map(|port| self.index(&port.bridge));
            match (container_end(name), bridge) {
                (Some(end), Some(Ok(bridge))) => {
                    let inner = ContainerInterface {
                        name: end.name,
                        mac: end.mac,
                        mtu: *mtu,
                        namespace: end.namespace.as_fd(),
                    };
                    let request = message::add_veth(name, bridge, &inner);
                    steps.push(Step { request, change, tolerated: &[Errno::EXIST] });
                }
                (None, _) | (Some(_), None | Some(Err(_))) => {
                    let change = change.clone();
                    rejected.push(FailedChange { change, errno: Errno::NODEV });
                }
            }
            self.indices.remove(name);
        }
        self.run(steps, rejected)
    }

    fn set_links(&mut self, changes: &[Change], rejected: &mut Rejections) -> io::Result<()> {
        let mut steps = Vec::new();
        for change in changes {
            let (name, link, is_new) = match change {
                Change::AddLink(name, link) => (name, link, true),
                // A TAP device counts as new: another process creates it with kernel defaults.
                Change::SetLink(name, link) => (name, link, link.kind == LinkKind::Tap),
                _ => continue,
            };
            let step = |request| Step { request, change, tolerated: &[] };
            let Ok(index) = self.index(name) else {
                rejected.push(FailedChange { change: change.clone(), errno: Errno::NODEV });
                continue;
            };
            if is_new {
                self.parameters.protect(name, link.kind == LinkKind::Bridge)?;
                let request = message::disable_automatic_addresses(index);
                // Kernels without IPv6 reject the request.
                let tolerated = &[Errno::AFNOSUPPORT, Errno::OPNOTSUPP, Errno::INVAL];
                steps.push(Step { request, change, tolerated });
            }
            let mut attributes = vec![LinkAttribute::Mtu(link.mtu)];
            attributes.extend(link.mac.map(|mac| LinkAttribute::Address(mac.to_vec())));
            let controller = match &link.port {
                Some(port) => self.index(&port.bridge).unwrap_or_default(),
                // The index 0 detaches a link from its bridge.
                None => 0,
            };
            attributes.push(LinkAttribute::Controller(controller));
            steps.push(step(message::set_link(index, attributes, LinkState::Unchanged)));
            if let Some(port) = &link.port {
                steps.push(step(message::set_port(index, port)));
            }
            // Activated last, when the configuration is complete.
            let state = if link.is_up { LinkState::Up } else { LinkState::Down };
            steps.push(step(message::set_link(index, Vec::new(), state)));
        }
        self.run(steps, rejected)
    }

    /// Applies the changes of addresses, forwarding database entries and neighbor entries.
    fn set_entries(&mut self, changes: &[Change], rejected: &mut Rejections) -> io::Result<()> {
        /// Errors that mean that the entry to delete, or its link, no longer exists.
        const GONE: &[Errno] = &[Errno::NOENT, Errno::NODEV, Errno::ADDRNOTAVAIL, Errno::SRCH];
        let mut steps = Vec::new();
        for change in changes {
            let (name, tolerated): (_, &[Errno]) = match change {
                Change::DeleteLink(_) | Change::AddLink(..) | Change::SetLink(..) => continue,
                Change::DeleteAddress(name, _)
                | Change::DeletePortMac(name, _)
                | Change::DeleteTunnelMac(name, ..)
                | Change::DeleteNeighbor(name, _) => (name, GONE),
                Change::AddAddress(name, _)
                | Change::AddPortMac(name, _)
                | Change::AddTunnelMac(name, ..)
                | Change::AddNeighbor(name, ..) => (name, &[]),
            };
            let device = match change {
                Change::DeleteTunnelMac(.., node) | Change::AddTunnelMac(.., node) => {
                    self.wireguard_device(*node)
                }
                _ => Ok(None),
            };
            let (Ok(index), Ok(device)) = (self.index(name), device) else {
                // Only an addition fails without its link, because entries disappear with it.
                if tolerated.is_empty() {
                    rejected.push(FailedChange { change: change.clone(), errno: Errno::NODEV });
                }
                continue;
            };
            let request = match change {
                Change::DeleteLink(_) | Change::AddLink(..) | Change::SetLink(..) => continue,
                Change::DeleteAddress(_, address) => message::delete_address(index, *address),
                Change::AddAddress(_, address) => message::add_address(index, *address),
                Change::DeletePortMac(_, mac) => message::delete_port_mac(index, *mac),
                Change::AddPortMac(_, mac) => message::add_port_mac(index, *mac),
                Change::DeleteTunnelMac(_, mac, address) => {
                    let address = *address;
                    message::delete_tunnel_mac(index, *mac, RemoteNode { address, device })
                }
                Change::AddTunnelMac(_, mac, address) => {
                    let address = *address;
                    message::add_tunnel_mac(index, *mac, RemoteNode { address, device })
                }
                Change::DeleteNeighbor(_, address) => message::delete_neighbor(index, *address),
                Change::AddNeighbor(_, address, mac) => {
                    message::add_neighbor(index, *address, *mac)
                }
            };
            steps.push(Step { request, change, tolerated });
        }
        self.run(steps, rejected)
    }
}
