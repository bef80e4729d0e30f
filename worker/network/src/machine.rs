//! Applies planned changes of links, addresses and their entries to the kernel of this machine.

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
use crate::observe::{self, Observed, Scope};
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

type FailedChanges = Vec<FailedChange>;

/// The failure of a change for which a link is missing.
fn missing_link(change: &Change) -> FailedChange {
    FailedChange { change: change.clone(), errno: Errno::NODEV }
}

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

    pub(crate) fn observe(&mut self, scope: Scope) -> io::Result<Observed> {
        let observed = observe::observe(&mut self.socket, scope)?;
        self.indices.clone_from(&observed.indices);
        Ok(observed)
    }

    /// Applies changes, and returns the failed ones. `container_end` returns the container side
    /// for the host side of a new veth pair.
    pub(crate) fn apply<'a>(
        &mut self,
        changes: &[Change],
        container_end: &dyn Fn(&LinkName) -> Option<ContainerEnd<'a>>,
    ) -> io::Result<FailedChanges> {
        let mut failed = Vec::new();
        self.delete_links(changes, &mut failed)?;
        self.add_links(changes, &mut failed)?;
        self.add_veth_pairs(changes, container_end, &mut failed)?;
        self.set_links(changes, &mut failed)?;
        self.set_entries(changes, &mut failed)?;
        Ok(failed)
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

    /// The index of a link, as last observed or used.
    pub(crate) fn known_index(&self, name: &LinkName) -> Option<u32> {
        self.indices.get(name).copied()
    }

    /// The name of a link, as last observed.
    pub(crate) fn name(&self, index: u32) -> Option<&LinkName> {
        self.indices.iter().find_map(|(name, known)| (*known == index).then_some(name))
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
        self.index(&LinkName::existing(crate::state::WIREGUARD_DEVICE)).map(Some)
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

    fn run(&mut self, steps: Vec<Step<'_>>, failed: &mut FailedChanges) -> io::Result<()> {
        let requests: Vec<Request> = steps.iter().map(|step| step.request.clone()).collect();
        for (position, errno) in self.socket.execute(&requests)? {
            let step = &steps[position];
            if !step.tolerated.contains(&errno) {
                failed.push(FailedChange { change: step.change.clone(), errno });
            }
        }
        Ok(())
    }

    fn delete_links(&mut self, changes: &[Change], failed: &mut FailedChanges) -> io::Result<()> {
        let mut names = Vec::new();
        let mut steps = Vec::new();
        for change in changes {
            let Change::DeleteLink(name) = change else { continue };
            names.push(name);
            let request = message::delete_link(name);
            steps.push(Step { request, change, tolerated: &[Errno::NODEV] });
            self.indices.remove(name);
        }
        // This deletes the links in other threads, which is fast but hides errors. The steps repeat
        // each deletion, to remove the links that remain or to learn why that fails.
        self.deletions.delete(&mut self.socket, &names)?;
        self.run(steps, failed)
    }

    fn add_links(&mut self, changes: &[Change], failed: &mut FailedChanges) -> io::Result<()> {
        let mut steps = Vec::new();
        for change in changes {
            let Change::AddLink(name, link) = change else { continue };
            let device = match link.kind {
                LinkKind::Vxlan { local, .. } => self.wireguard_device(local),
                _ => Ok(None),
            };
            let Ok(device) = device else {
                failed.push(missing_link(change));
                continue;
            };
            if let Some(request) = message::add_link(name, &link.kind, device) {
                // If the link was created meanwhile, `set_links` configures it, and the next
                // comparison with the kernel checks it.
                steps.push(Step { request, change, tolerated: &[Errno::EXIST] });
                self.indices.remove(name);
            }
        }
        self.run(steps, failed)
    }

    fn add_veth_pairs<'a>(
        &mut self,
        changes: &[Change],
        container_end: &dyn Fn(&LinkName) -> Option<ContainerEnd<'a>>,
        failed: &mut FailedChanges,
    ) -> io::Result<()> {
        let mut steps = Vec::new();
        for change in changes {
            let Change::AddLink(name, Link { kind: LinkKind::Veth, mtu, port, .. }) = change else {
                continue;
            };
            let bridge = port.as_ref().and_then(|port| self.index(&port.bridge).ok());
            self.indices.remove(name);
            let (Some(end), Some(bridge)) = (container_end(name), bridge) else {
                failed.push(missing_link(change));
                continue;
            };
            let namespace = end.namespace.as_fd();
            let peer = ContainerInterface { name: end.name, mac: end.mac, mtu: *mtu, namespace };
            let request = message::add_veth(name, bridge, &peer);
            steps.push(Step { request, change, tolerated: &[Errno::EXIST] });
        }
        self.run(steps, failed)
    }

    fn set_links(&mut self, changes: &[Change], failed: &mut FailedChanges) -> io::Result<()> {
        let mut steps = Vec::new();
        for change in changes {
            let (Change::AddLink(name, link) | Change::SetLink(name, link)) = change else {
                continue;
            };
            // A TAP device counts as new: another process creates it with kernel defaults.
            let is_new = matches!(change, Change::AddLink(..)) || link.kind == LinkKind::Tap;
            let step = |request| Step { request, change, tolerated: &[] };
            let Ok(index) = self.index(name) else {
                failed.push(missing_link(change));
                continue;
            };
            if is_new {
                self.parameters.protect(name, &link.kind)?;
                let request = message::disable_automatic_addresses(index);
                // Kernels without IPv6 reject the request.
                let tolerated = &[Errno::AFNOSUPPORT, Errno::OPNOTSUPP, Errno::INVAL];
                steps.push(Step { request, change, tolerated });
            }
            let mut attributes = vec![LinkAttribute::Mtu(link.mtu)];
            attributes.extend(link.mac.map(|mac| LinkAttribute::Address(mac.to_vec())));
            // The index 0 detaches a link from its bridge, also if the desired bridge is missing.
            let bridge = link.port.as_ref().and_then(|port| self.index(&port.bridge).ok());
            attributes.push(LinkAttribute::Controller(bridge.unwrap_or(0)));
            steps.push(step(message::set_link(index, attributes, LinkState::Unchanged)));
            if let Some(port) = &link.port {
                steps.push(step(message::set_port(index, port)));
            }
            // Activated last, when the configuration is complete.
            let state = if link.is_up { LinkState::Up } else { LinkState::Down };
            steps.push(step(message::set_link(index, Vec::new(), state)));
        }
        self.run(steps, failed)
    }

    /// Applies the changes of addresses, forwarding database entries and neighbor entries.
    fn set_entries(&mut self, changes: &[Change], failed: &mut FailedChanges) -> io::Result<()> {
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
                let is_addition = tolerated.is_empty();
                if is_addition {
                    failed.push(missing_link(change));
                }
                continue;
            };
            let request = match change {
                Change::DeleteLink(_) | Change::AddLink(..) | Change::SetLink(..) => continue,
                Change::DeleteAddress(_, address) => message::delete_address(index, *address),
                Change::AddAddress(_, address) => message::add_address(index, *address),
                Change::DeletePortMac(_, mac) => message::delete_port_mac(index, *mac),
                Change::AddPortMac(_, mac) => message::add_port_mac(index, *mac),
                Change::DeleteTunnelMac(_, mac, node) => {
                    message::delete_tunnel_mac(index, *mac, RemoteNode { address: *node, device })
                }
                Change::AddTunnelMac(_, mac, node) => {
                    message::add_tunnel_mac(index, *mac, RemoteNode { address: *node, device })
                }
                Change::DeleteNeighbor(_, address) => message::delete_neighbor(index, *address),
                Change::AddNeighbor(_, address, mac) => {
                    message::add_neighbor(index, *address, *mac)
                }
            };
            steps.push(Step { request, change, tolerated });
        }
        self.run(steps, failed)
    }
}
