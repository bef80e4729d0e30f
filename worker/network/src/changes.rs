//! Finds the networks that a change affects, so that the others need not be derived again. A node
//! can be on dozens of networks, and the start of a task somewhere in the swarm changes one or two.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use types::endpoint_table::EndpointTable;
use types::{NetworkId, ServiceId, TaskId};

use crate::desired::{EncryptionState, NodeContext};
use crate::inputs::NetworkInputs;
use crate::mtu::Underlay;
use crate::records::Record;
use crate::state::{KernelSettings, LinkName};

/// The networks whose own record, services or tasks differ between two tables.
#[must_use]
pub fn changed_networks(old: &EndpointTable, new: &EndpointTable) -> BTreeSet<NetworkId> {
    let networks = differing(&old.networks, &new.networks);
    let mut changed: BTreeSet<NetworkId> = networks.iter().map(|network| network.id).collect();
    let mut services: BTreeSet<ServiceId> = BTreeSet::new();
    for service in differing(&old.services, &new.services) {
        services.insert(service.service);
        changed.extend(service.virtual_ips.iter().map(|vip| vip.network));
        changed.extend(service.own_addresses.iter().map(|(network, _)| *network));
        changed.extend(service.aliases.iter().map(|(network, _)| *network));
    }
    // A service without virtual IPs has its name wherever it has a task.
    let of_services = new.tasks.values().filter(|task| services.contains(&task.service));
    for task in differing(&old.tasks, &new.tasks).into_iter().chain(of_services) {
        changed.extend(task.attachments.iter().map(|attachment| attachment.network));
    }
    changed
}

/// Both versions of each value that was added, removed or replaced.
fn differing<'a, K: Ord, V: Eq>(old: &'a BTreeMap<K, V>, new: &'a BTreeMap<K, V>) -> Vec<&'a V> {
    let mut found = Vec::new();
    let mut old = old.iter().peekable();
    for (key, value) in new {
        while let Some((_, removed)) = old.next_if(|(old_key, _)| *old_key < key) {
            found.push(removed);
        }
        let before = old.next_if(|(old_key, _)| *old_key == key).map(|(_, before)| before);
        if before != Some(value) {
            found.extend(before.into_iter().chain([value]));
        }
    }
    found.extend(old.map(|(_, removed)| removed));
    found
}

/// Everything from which the links and entries of overlay networks were derived.
pub(crate) struct Basis {
    inputs: Arc<NetworkInputs>,
    containers: BTreeMap<TaskId, Arc<Record>>,
    underlay: Underlay,
    kernel: KernelSettings,
    encryption: EncryptionState,
    guarded_vnis: BTreeSet<u32>,
}

impl Basis {
    /// `inputs` and `running` are the shared forms of what `context` borrows.
    pub(crate) fn new(
        context: NodeContext<'_>,
        inputs: &Arc<NetworkInputs>,
        running: &[Arc<Record>],
        kernel: KernelSettings,
    ) -> Self {
        let mut basis = Self {
            inputs: Arc::clone(inputs),
            containers: BTreeMap::new(),
            underlay: context.underlay,
            kernel,
            encryption: context.encryption.clone(),
            guarded_vnis: context.guarded_vnis.clone(),
        };
        basis.add_containers(running);
        basis
    }

    pub(crate) fn add_containers(&mut self, records: &[Arc<Record>]) {
        let by_task = records.iter().map(|record| (record.sandbox.task, Arc::clone(record)));
        self.containers.extend(by_task);
    }

    /// The bridges of the overlay networks whose desired state is the same as with `earlier`.
    pub(crate) fn unchanged_bridges(&self, earlier: &Self) -> BTreeSet<LinkName> {
        if self.shared_facts() != earlier.shared_facts() {
            return BTreeSet::new();
        }
        let mut changed = changed_networks(&earlier.inputs.endpoints, &self.inputs.endpoints);
        for record in differing(&earlier.containers, &self.containers) {
            let interfaces = record.sandbox.interfaces.iter();
            changed.extend(interfaces.filter_map(|interface| interface.network));
        }
        let is_unchanged = |id: &&NetworkId| {
            let Some(network) = self.inputs.network(**id) else { return false };
            let mut vnis = network.subnets.iter().map(|subnet| subnet.vni);
            !changed.contains(*id)
                && earlier.inputs.network(**id) == Some(network)
                && vnis.all(|vni| self.protection(vni) == earlier.protection(vni))
        };
        // The bridges of other kinds of networks have other names, so they are always derived.
        let unchanged = self.inputs.endpoints.networks.keys().filter(is_unchanged);
        unchanged.map(|id| LinkName::overlay(*id)).collect()
    }

    /// The facts on which all networks depend.
    fn shared_facts(&self) -> impl PartialEq {
        let NetworkInputs { node, data_path, endpoints, .. } = &*self.inputs;
        (node, data_path, &endpoints.settings, &endpoints.peers, self.underlay, self.kernel)
    }

    /// The facts that decide whether a subnet gets a tunnel.
    fn protection(&self, vni: u32) -> (bool, bool) {
        (self.guarded_vnis.contains(&vni), self.encryption.is_ready(vni))
    }
}

#[cfg(test)]
mod tests;
