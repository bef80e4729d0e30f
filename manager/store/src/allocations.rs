//! Allocated resources: network addresses and published ports, and the services and tasks on each
//! network.
//!
//! Everything except the last allocated addresses is an index of the stored objects, and therefore
//! always consistent with them. A planner allocates from its own copy, which is cheap to create.

use std::collections::BTreeSet;
use std::net::IpAddr;

use imbl::{OrdMap, OrdSet};
use ipnet::IpNet;
use types::address_conflict::{exclusive_subnets, overlap};
use types::network::{Protocol, PublishMode, PublishedPort, Subnet};
use types::{Network, NetworkId, Service, ServiceId, Task, TaskId};

use crate::{AddressRange, Object};

/// The holder of an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AddressOwner {
    /// A task, for one of its interfaces.
    Task(TaskId),
    /// A service, for its virtual IP.
    Service(ServiceId),
}

/// Allocated resources and their holders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Allocations {
    addresses: OrdMap<(NetworkId, IpAddr), AddressOwner>,
    /// The fixed addresses of services, and those that their slots keep. Planners avoid them, but
    /// they never make a transaction fail: a replay of a stored log must accept the same ones.
    reserved: OrdSet<(NetworkId, IpAddr, ServiceId)>,
    /// The last allocated address of each subnet. The search for a free address continues after it,
    /// as in Docker's swarm mode.
    last_allocated: OrdMap<(NetworkId, IpNet), IpAddr>,
    /// The published ports with the services that publish them.
    ports: OrdSet<(Protocol, u16, ServiceId, PublishMode)>,
    services: OrdSet<(NetworkId, ServiceId)>,
    tasks: OrdSet<(NetworkId, TaskId)>,
}

impl Allocations {
    pub fn holder(&self, network: NetworkId, address: IpAddr) -> Option<AddressOwner> {
        self.addresses.get(&(network, address)).copied()
    }

    /// The services that have this fixed address, or whose slots keep it.
    pub fn reserved_by(
        &self,
        network: NetworkId,
        address: IpAddr,
    ) -> impl Iterator<Item = ServiceId> {
        let all = (network, address, ServiceId::MIN)..=(network, address, ServiceId::MAX);
        self.reserved.range(all).map(|(_, _, service)| *service)
    }

    pub fn is_reserved(&self, network: NetworkId, address: IpAddr) -> bool {
        self.reserved_by(network, address).next().is_some()
    }

    pub fn reserve(&mut self, network: NetworkId, address: IpAddr, service: ServiceId) {
        self.reserved.insert((network, address, service));
    }

    /// Allocates a certain address, whatever has it now.
    pub fn hold(&mut self, network: NetworkId, address: IpAddr, holder: AddressOwner) {
        self.addresses.insert((network, address), holder);
    }

    /// All allocated addresses of a network, in order.
    pub fn addresses(&self, network: NetworkId) -> impl Iterator<Item = (IpAddr, AddressOwner)> {
        let first = IpAddr::from([0; 4]);
        let last = IpAddr::from(u128::MAX.to_be_bytes());
        self.addresses
            .range((network, first)..=(network, last))
            .map(|((_, address), holder)| (*address, *holder))
    }

    /// Tasks with an attachment to the network that have not ended.
    pub fn tasks_on(&self, network: NetworkId) -> impl Iterator<Item = TaskId> {
        self.tasks.range((network, TaskId::MIN)..=(network, TaskId::MAX)).map(|(_, task)| *task)
    }

    /// Services that request the network or still have an address on it.
    pub fn services_on(&self, network: NetworkId) -> impl Iterator<Item = ServiceId> {
        self.services
            .range((network, ServiceId::MIN)..=(network, ServiceId::MAX))
            .map(|(_, service)| *service)
    }

    /// Services that publish a port, with the publish mode.
    pub fn port_holders(
        &self,
        protocol: Protocol,
        port: u16,
    ) -> impl Iterator<Item = (ServiceId, PublishMode)> {
        let first = (protocol, port, ServiceId::MIN, PublishMode::Ingress);
        let last = (protocol, port, ServiceId::MAX, PublishMode::Host);
        self.ports.range(first..=last).map(|(_, _, service, mode)| (*service, *mode))
    }

    /// The last allocated address of a subnet, even if it has been released since.
    pub fn last_allocated(&self, network: NetworkId, subnet: IpNet) -> Option<IpAddr> {
        self.last_allocated.get(&(network, subnet)).copied()
    }

    /// Allocates the next free address of a subnet for `holder`, starting after the last allocated
    /// one. Returns `None` if no address is free.
    pub fn take(
        &mut self,
        network: &Network,
        subnet: &Subnet,
        holder: AddressOwner,
    ) -> Option<IpAddr> {
        let range = AddressRange::of(network, subnet);
        let last = self.last_allocated(network.id, subnet.subnet);
        let address = range.after(last).find(|address| {
            self.holder(network.id, *address).is_none() && !self.is_reserved(network.id, *address)
        })?;
        self.addresses.insert((network.id, address), holder);
        self.record_allocation(network.id, subnet.subnet, address);
        Some(address)
    }

    /// Number of free addresses in a subnet.
    pub fn free(&self, network: &Network, subnet: &Subnet) -> u128 {
        let range = AddressRange::of(network, subnet);
        let first = (network.id, subnet.subnet.network(), ServiceId::MIN);
        let last = (network.id, subnet.subnet.broadcast(), ServiceId::MAX);
        let reserved = self.reserved.range(first..=last).map(|(_, address, _)| *address);
        let used = self.addresses(network.id).map(|(address, _)| address).chain(reserved);
        let used: BTreeSet<IpAddr> = used.filter(|address| range.contains(*address)).collect();
        range.count().saturating_sub(used.len() as u128)
    }

    /// A message for users if the network has no free address for another task. A network is
    /// exhausted if each of its segments (subnets with the same VNI) lacks a free address of at
    /// least one address family.
    pub fn exhaustion(&self, network: &Network) -> Option<String> {
        let subnets = &network.subnets;
        let is_segment_full = |member: &Subnet| {
            let mut segment = subnets.iter().filter(|subnet| subnet.vni == member.vni);
            segment.any(|subnet| self.free(network, subnet) == 0)
        };
        if subnets.is_empty() || !subnets.iter().all(is_segment_full) {
            return None;
        }
        let texts: Vec<String> = subnets.iter().map(|subnet| subnet.subnet.to_string()).collect();
        Some(format!(
            "network {} has no free address in {}: waiting for a release",
            network.spec.name,
            texts.join(", ")
        ))
    }

    /// Allocates a port for a service. Returns false if another service already publishes it.
    pub fn take_port(&mut self, protocol: Protocol, port: u16, service: ServiceId) -> bool {
        if self.port_holders(protocol, port).any(|(holder, _)| holder != service) {
            return false;
        }
        self.ports.insert((protocol, port, service, PublishMode::Ingress));
        true
    }

    pub fn release(&mut self, network: NetworkId, address: IpAddr) {
        self.addresses.remove(&(network, address));
    }

    pub(crate) fn record_allocation(&mut self, network: NetworkId, subnet: IpNet, address: IpAddr) {
        self.last_allocated.insert((network, subnet), address);
    }

    pub(crate) fn all_last_allocated(&self) -> impl Iterator<Item = (NetworkId, IpNet, IpAddr)> {
        self.last_allocated.iter().map(|((network, subnet), address)| (*network, *subnet, *address))
    }

    /// Updates the index after an object has changed.
    pub(crate) fn track_change(&mut self, old: Option<&Object>, new: Option<&Object>) {
        // Most changes are status reports of tasks, which do not affect the index.
        if let (Some(Object::Task(old)), Some(Object::Task(new))) = (old, new)
            && old.attachments == new.attachments
            && old.status.state.is_terminal() == new.status.state.is_terminal()
        {
            return;
        }
        match old {
            Some(Object::Task(task)) => self.remove_task(task),
            Some(Object::Service(service)) => self.remove_service(service),
            Some(Object::Network(network)) if new.is_none() => {
                for subnet in &network.subnets {
                    self.last_allocated.remove(&(network.id, subnet.subnet));
                }
            }
            Some(_) | None => {}
        }
        match new {
            Some(Object::Task(task)) => self.add_task(task),
            Some(Object::Service(service)) => self.add_service(service),
            Some(_) | None => {}
        }
    }

    pub(crate) fn add_task(&mut self, task: &Task) {
        if task.status.state.is_terminal() {
            return;
        }
        for attachment in &task.attachments {
            self.tasks.insert((attachment.network, task.id));
            for address in &attachment.addresses {
                let key = (attachment.network, address.addr());
                self.addresses.insert(key, AddressOwner::Task(task.id));
            }
        }
    }

    fn remove_task(&mut self, task: &Task) {
        for attachment in &task.attachments {
            self.tasks.remove(&(attachment.network, task.id));
            for address in &attachment.addresses {
                let key = (attachment.network, address.addr());
                // The address was released when this task ended, so another task may hold it now.
                if self.addresses.get(&key) == Some(&AddressOwner::Task(task.id)) {
                    self.addresses.remove(&key);
                }
            }
        }
    }

    fn add_service(&mut self, service: &Service) {
        for vip in &service.endpoint.virtual_ips {
            let key = (vip.network, vip.address.addr());
            self.addresses.insert(key, AddressOwner::Service(service.id));
        }
        for (network, address) in reservations_of(service) {
            self.reserve(network, address, service.id);
        }
        for network in networks_of(service) {
            self.services.insert((network, service.id));
        }
        for port in ports_of(service) {
            self.ports.insert((port.protocol, port.published_port, service.id, port.mode));
        }
    }

    fn remove_service(&mut self, service: &Service) {
        for vip in &service.endpoint.virtual_ips {
            self.addresses.remove(&(vip.network, vip.address.addr()));
        }
        for (network, address) in reservations_of(service) {
            self.reserved.remove(&(network, address, service.id));
        }
        for network in networks_of(service) {
            self.services.remove(&(network, service.id));
        }
        for port in ports_of(service) {
            self.ports.remove(&(port.protocol, port.published_port, service.id, port.mode));
        }
    }
}

fn reservations_of(service: &Service) -> impl Iterator<Item = (NetworkId, IpAddr)> {
    let kept =
        service.endpoint.kept_addresses.iter().flat_map(|entry| {
            entry.addresses.iter().map(|address| (entry.network, address.addr()))
        });
    kept.chain(service.spec.task.fixed_addresses())
}

/// Stored networks that a service requests or still has an address on.
fn networks_of(service: &Service) -> BTreeSet<NetworkId> {
    let requested =
        service.spec.task.networks.iter().filter_map(|attachment| attachment.target.id());
    let held = service.endpoint.virtual_ips.iter().map(|vip| vip.network);
    requested.chain(held).collect()
}

/// The published ports of a service. Those with 0 in the spec get their allocated number, if any.
pub(crate) fn ports_of(service: &Service) -> impl Iterator<Item = PublishedPort> {
    let ports = service.spec.endpoint.ports.iter();
    ports.filter_map(|port| {
        let number = match port.published_port {
            0 => allocated_port(service, port)?,
            number => number,
        };
        Some(PublishedPort { published_port: number, ..port.clone() })
    })
}

/// The port number that was allocated for a port without one in the spec. It is preserved while
/// name, protocol, target port and publish mode stay the same, as in Swarm.
#[must_use]
pub fn allocated_port(service: &Service, requested: &PublishedPort) -> Option<u16> {
    let allocated = service.endpoint.ports.iter().find(|allocated| {
        allocated.name == requested.name
            && allocated.protocol == requested.protocol
            && allocated.target_port == requested.target_port
            && allocated.mode == requested.mode
    })?;
    (allocated.published_port != 0).then_some(allocated.published_port)
}

/// The first pair of overlapping address ranges, with that of `network` first. Ranges of `macvlan`
/// and `ipvlan` networks may overlap, because these networks use separate devices.
pub(crate) fn networks_overlap(network: &Network, other: &Network) -> Option<(IpNet, IpNet)> {
    let other_ranges = BTreeSet::from_iter(exclusive_subnets(other));
    BTreeSet::from_iter(exclusive_subnets(network))
        .into_iter()
        .find_map(|mine| Some((mine, *other_ranges.iter().find(|theirs| overlap(&mine, theirs))?)))
}

#[cfg(test)]
mod tests;
