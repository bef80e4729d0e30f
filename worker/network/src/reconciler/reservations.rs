//! Reserves interfaces, addresses and ports for tasks, as a [`Sandbox`]. `inputs` has the networks
//! from the managers. Overlay networks reach the outside through the outbound bridge of the node,
//! which belongs to no network: an interface on it has `None` as its network.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use ipnet::IpNet;
use types::network::{Network, NetworkDriver};
use types::{NetworkId, TaskId};

use super::host_ports;
use crate::Error;
use crate::inputs::{DEFAULT_BRIDGE, NetworkInputs};
use crate::local::{LocalSubnet, SubnetPurpose};
use crate::network_files::NetworkFiles;
use crate::records::{Process, Record, Records};
use crate::request::{ChosenAddresses, NetworkRequest};
use crate::reserved_ports::ReservedPorts;
use crate::sandbox::{self, Interface, PlannedAttachment, Sandbox};

/// Whether containers on a network have external access through the node's outbound bridge.
fn has_external_access(network: &Network) -> bool {
    network.spec.driver == NetworkDriver::Overlay && !network.spec.internal
}

/// Everything that the node has allocated, and has saved for the next daemon.
pub(super) struct Reservations {
    pub(super) records: Records,
    /// Networks that belong to this node only.
    pub(super) networks: NetworkFiles,
    /// Subnets that the machine uses for other purposes.
    pub(super) machine_subnets: Vec<IpNet>,
}

impl Reservations {
    pub(super) fn open(dir: &Path) -> Result<Self, Error> {
        Ok(Self {
            records: Records::open(dir)?,
            networks: NetworkFiles::open(&dir.join("networks"))?,
            machine_subnets: Vec::new(),
        })
    }

    /// Saves the process of a container before it gets links, so that a crash leaves none unknown.
    pub(super) fn note_process(&mut self, task: TaskId, pid: u32) -> Result<Record, Error> {
        let record = Record::clone(self.records.all().get(&task).ok_or(Error::NotReserved(task))?);
        let process = Process::of(pid).ok_or(Error::Gone(task))?;
        if record.process == Some(process) {
            return Ok(record);
        }
        let record = Record { process: Some(process), ..record };
        self.records.put(record.clone())?;
        Ok(record)
    }

    /// Running containers with the PIDs of their init processes.
    pub(super) fn processes(&self) -> Vec<(Sandbox, u32)> {
        let running = self.records.running().into_iter();
        running.filter_map(|record| Some((record.sandbox.clone(), record.process?.pid))).collect()
    }

    /// Reserves interfaces, addresses and ports for a task. Returns an existing reservation
    /// unchanged.
    pub(super) fn reserve(
        &mut self,
        task: TaskId,
        request: NetworkRequest,
        inputs: Option<&NetworkInputs>,
        reserved_ports: &ReservedPorts,
    ) -> Result<Sandbox, Error> {
        if let Some(record) = self.records.all().get(&task) {
            return Ok(record.sandbox.clone());
        }
        let inputs = inputs.ok_or(Error::NoView)?;
        if request.blocked.nodes && inputs.protected_nodes().is_empty() {
            return Err(Error::NoView);
        }
        let mut networks = Vec::new();
        for attachment in &request.attachments {
            let id = attachment.network;
            networks.push((inputs.network(id).ok_or(Error::UnknownNetwork(id))?, attachment));
        }
        let publishes_ports = !(request.host_ports.is_empty() && request.port_ranges.is_empty());
        let mut local_addresses = Vec::new();
        for (network, _) in &networks {
            let chosen = request.chosen.get(&network.id);
            local_addresses.push(self.allocate_on(network, inputs, chosen, publishes_ports)?);
        }
        let others = self.records.all().values().map(|record| &record.sandbox);
        let host_ports = host_ports::assign(
            request.host_ports,
            request.port_ranges,
            &request.name,
            others,
            reserved_ports,
        )?;
        let needs_outbound = networks.iter().any(|(network, _)| has_external_access(network));
        // Without any network, published ports still need an interface.
        let outbound = if needs_outbound || (networks.is_empty() && publishes_ports) {
            // Published ports need an IPv6 address too, because their clients use either family.
            let with_ipv6 =
                publishes_ports || networks.iter().any(|(network, _)| network.spec.ipv6);
            self.allocate_outbound(with_ipv6, inputs)?
        } else {
            Vec::new()
        };
        let planned: Vec<PlannedAttachment<'_>> = networks
            .iter()
            .zip(&local_addresses)
            .map(|((network, attachment), local)| PlannedAttachment {
                network,
                attachment,
                local,
                chosen: request.chosen.get(&network.id),
            })
            .collect();
        let mut sandbox = Sandbox {
            host_ports,
            name: request.name,
            bandwidth: request.bandwidth,
            blocked: request.blocked,
            own_names: if request.has_own_names { Sandbox::zone_of(task) } else { None },
            ..sandbox::plan(task, &planned, &outbound)?
        };
        self.assign_gateways(&mut sandbox, &request.chosen, inputs);
        self.records.put(Record { sandbox: sandbox.clone(), process: None })?;
        Ok(sandbox)
    }

    /// Allocates the interfaces of a task whose networks have changed. Existing ones stay the same,
    /// unless the managers have changed their addresses.
    pub(super) fn reallocate(
        &mut self,
        previous: &Sandbox,
        request: &NetworkRequest,
        inputs: Option<&NetworkInputs>,
    ) -> Result<Sandbox, Error> {
        let is_requested = |interface: &Interface| {
            interface.network.is_none_or(|network| {
                (network == DEFAULT_BRIDGE && request.keeps_default_bridge)
                    || request.attachments.iter().any(|attachment| attachment.network == network)
            })
        };
        let mut sandbox = previous.clone();
        sandbox.interfaces.retain(is_requested);
        if request.has_own_names {
            sandbox.own_names = Sandbox::zone_of(sandbox.task);
        }
        // The loop below must know whether the remaining interfaces have a default route.
        if let Some(inputs) = inputs {
            self.assign_gateways(&mut sandbox, &request.chosen, inputs);
        }
        let mut replaced = Vec::new();
        for attachment in &request.attachments {
            let mut chosen = request.chosen.get(&attachment.network).cloned();
            let is_on_network =
                |interface: &&Interface| interface.network == Some(attachment.network);
            if let Some(old) = sandbox.interfaces.iter().find(is_on_network) {
                // An attachment has no addresses if the node allocates them.
                if attachment.addresses.is_empty() || attachment.addresses == old.addresses {
                    continue;
                }
                // The new interface needs another name, because its MAC address differs.
                replaced.push(old.name.clone());
                if let Some(chosen) = &mut chosen
                    && chosen.interface.name.as_ref() == Some(&old.name)
                {
                    chosen.interface.name = None;
                }
            }
            let inputs = inputs.ok_or(Error::NoView)?;
            let id = attachment.network;
            let network = inputs.network(id).ok_or(Error::UnknownNetwork(id))?;
            let publishes_ports = !sandbox.host_ports.is_empty();
            let local = self.allocate_on(network, inputs, chosen.as_ref(), publishes_ports)?;
            let leads_outside = |old: &Interface| old.network.is_none() || !old.gateways.is_empty();
            let has_default_route = sandbox.interfaces.iter().any(leads_outside);
            let outbound = if has_external_access(network) && !has_default_route {
                self.allocate_outbound(network.spec.ipv6, inputs)?
            } else {
                Vec::new()
            };
            let planned =
                PlannedAttachment { network, attachment, local: &local, chosen: chosen.as_ref() };
            sandbox::extend(&mut sandbox, &planned, &outbound)?;
        }
        sandbox.interfaces.retain(|interface| !replaced.contains(&interface.name));
        if let Some(inputs) = inputs {
            self.assign_gateways(&mut sandbox, &request.chosen, inputs);
        }
        Ok(sandbox)
    }

    /// Gives the default gateway of each family to the interface with the highest priority among
    /// those with external access.
    fn assign_gateways(
        &self,
        sandbox: &mut Sandbox,
        chosen: &BTreeMap<NetworkId, ChosenAddresses>,
        inputs: &NetworkInputs,
    ) {
        for interface in &mut sandbox.interfaces {
            let subnets = match interface.network {
                None => self.records.subnets.outbound(),
                Some(id) => {
                    let network = inputs.network(id);
                    if network.is_none_or(|network| network.spec.internal) {
                        continue;
                    }
                    self.records.subnets.of_network(id)
                }
            };
            let has_address_in = |local: &&LocalSubnet| {
                interface.addresses.iter().any(|address| local.subnet.contains(&address.addr()))
            };
            let gateways = subnets.iter().filter(has_address_in).map(|subnet| subnet.gateway);
            interface.gateways = gateways.collect();
        }
        let mut interfaces: Vec<&mut Interface> = sandbox.interfaces.iter_mut().collect();
        interfaces.sort_by_key(|interface| {
            let chosen = interface.network.and_then(|id| chosen.get(&id));
            Reverse(chosen.map_or(0, |chosen| chosen.gateway_priority))
        });
        sandbox::keep_first_gateways(interfaces);
    }

    /// Allocates addresses on a node-local network; none on others. With `publishes_ports`, a
    /// bridge that is not internal also gives an IPv6 address, because clients use either family.
    fn allocate_on(
        &mut self,
        network: &Network,
        inputs: &NetworkInputs,
        chosen: Option<&ChosenAddresses>,
        publishes_ports: bool,
    ) -> Result<Vec<(LocalSubnet, IpNet)>, Error> {
        match network.spec.driver {
            NetworkDriver::Overlay | NetworkDriver::Host | NetworkDriver::None => {
                return Ok(Vec::new());
            }
            NetworkDriver::Bridge | NetworkDriver::Macvlan | NetworkDriver::Ipvlan => {}
        }
        self.choose(SubnetPurpose::Network(network), inputs)?;
        let subnets = self.records.subnets.of_network(network.id).to_vec();
        let aux = network.spec.pools.iter().flat_map(|pool| pool.aux.values().copied());
        let mut taken = self.used_addresses(Some(network.id));
        taken.extend(aux);
        let is_external_bridge =
            network.spec.driver == NetworkDriver::Bridge && !network.spec.internal;
        let with_ipv6 = network.spec.ipv6 || (publishes_ports && is_external_bridge);
        let chosen = chosen.cloned().unwrap_or_default();
        self.records.subnets.allocate(&subnets, with_ipv6, &chosen, &taken)
    }

    fn allocate_outbound(
        &mut self,
        with_ipv6: bool,
        inputs: &NetworkInputs,
    ) -> Result<Vec<(LocalSubnet, IpNet)>, Error> {
        self.choose(SubnetPurpose::Outbound, inputs)?;
        let subnets = self.records.subnets.outbound().to_vec();
        let taken = self.used_addresses(None);
        self.records.subnets.allocate(&subnets, with_ipv6, &ChosenAddresses::default(), &taken)
    }

    /// Chooses and saves the subnets for a purpose, unless it already has some.
    fn choose(&mut self, purpose: SubnetPurpose<'_>, inputs: &NetworkInputs) -> Result<(), Error> {
        let mut taken = self.machine_subnets.clone();
        let overlays = inputs.endpoints.networks.values().flat_map(|network| &network.subnets);
        taken.extend(overlays.map(|subnet| subnet.subnet));
        taken.extend(self.networks.subnets());
        let is_new = self.records.subnets.choose(purpose, inputs.node, &taken)?;
        if is_new && let Err(error) = self.records.save_subnets() {
            // The next attempt must choose and save them again.
            self.records.subnets.forget(purpose);
            return Err(error.into());
        }
        Ok(())
    }

    /// Addresses in use on a node-local network; `None` is the outbound bridge.
    fn used_addresses(&self, network: Option<NetworkId>) -> BTreeSet<IpAddr> {
        let records = self.records.all().values();
        let interfaces = records.flat_map(|record| &record.sandbox.interfaces);
        let attached = interfaces.filter(|interface| interface.network == network);
        attached.flat_map(|interface| interface.addresses.iter().map(IpNet::addr)).collect()
    }

    /// Releases all tasks except `known`, and the subnets of unused networks.
    pub(super) fn retain(&mut self, known: &BTreeSet<TaskId>) -> Result<(), Error> {
        let unknown = self.records.all().keys().filter(|task| !known.contains(task));
        for task in unknown.copied().collect::<Vec<_>>() {
            self.records.remove(task)?;
        }
        self.release_subnets();
        Ok(())
    }

    /// Releases the subnets of unused networks.
    pub(super) fn release_subnets(&mut self) {
        let records = self.records.all().values();
        let interfaces = records.flat_map(|record| &record.sandbox.interfaces);
        let used: BTreeSet<Option<NetworkId>> =
            interfaces.map(|interface| interface.network).collect();
        let has_changed = self.records.subnets.retain(|network| used.contains(&network));
        if has_changed && let Err(error) = self.records.save_subnets() {
            // The next daemon releases them again, and a full disk must not prevent its start.
            tracing::warn!(%error, "failed to save the release of unused subnets");
        }
    }
}
