//! Decides which addresses the slots of a service keep. They are part of the service's endpoint.
//!
//! The entries of a slot follow its newest task that is meant to run. A task that already has
//! addresses overrides them, because it may have been stored without regard to them. A slot
//! without such a task is *idle*, and keeps its entries until its network runs out of addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use store::{Action, AddressOwner, AddressRange, State};
use types::network::{Endpoint, KeptAddresses, NetworkAttachmentSpec, SlotOwner, Subnet};
use types::{Network, NetworkId, Service, Task, TaskId};

use crate::pass::AllocationPass;

/// The entries that a service should have, ordered by slot. An entry is left out while its network
/// lacks a subnet or a free address. The slot's task then reports why it waits.
pub(crate) fn allocate(pass: &mut AllocationPass<'_>, service: &Service) -> Vec<KeptAddresses> {
    let state = pass.state;
    let stored = &service.endpoint.kept_addresses;
    let spec = &service.spec;
    let is_single = spec.mode.replicas() == Some(1);
    // Other services may resolve the name before the first task exists.
    let first = (is_single && stored.is_empty() && state.tasks_count_of(service.id) == 0)
        .then(|| Task::new(TaskId::MIN, service, 1));
    let mut current = current_tasks(state, service);
    current.extend(first.iter().map(|task| (SlotOwner::of(task), task)));
    let mut entries = vec![];
    for (owner, task) in &current {
        let has_entries = || stored.iter().any(|entry| entry.owner() == *owner);
        if spec.keeps_addresses(&task.spec) && (has_entries() || begins_to_keep(state, task)) {
            let networks = task.spec.networks.iter();
            entries.extend(networks.filter_map(|network| entry_of(pass, service, task, network)));
        }
    }
    if !spec.keeps_addresses(&spec.task) {
        return entries;
    }
    let idle = stored.iter().filter(|entry| !current.contains_key(&entry.owner()));
    let idle: Vec<_> = idle.filter(|entry| stays_idle(pass, service, entry, &entries)).collect();
    entries.extend(idle.into_iter().cloned());
    entries.sort_by_key(|entry| (entry.owner(), entry.network));
    let named = match (spec.mode.replicas(), current.len()) {
        (Some(0 | 1), 1) => current.keys().next().copied(),
        (Some(0 | 1), 0) => {
            entries.iter().min_by_key(|entry| !entry.is_named).map(KeptAddresses::owner)
        }
        _ => None,
    };
    for entry in &mut entries {
        entry.is_named = Some(entry.owner()) == named;
    }
    entries
}

/// The action that releases the addresses of a service's idle slots on an exhausted network.
pub(crate) fn release_idle(state: &State, service: &Service, network: NetworkId) -> Option<Action> {
    let stored = &service.endpoint;
    if stored.kept_addresses.is_empty() || stored.spec != service.spec.endpoint {
        return None;
    }
    let current = current_tasks(state, service);
    let mut endpoint = Endpoint::clone(stored);
    endpoint.kept_addresses.retain(|entry| {
        let awaits_task = entry.is_named && service.spec.mode.replicas() == Some(1);
        entry.network != network || awaits_task || current.contains_key(&entry.owner())
    });
    (endpoint != *stored).then_some(Action::ServiceEndpoint { service: service.id, endpoint })
}

/// The addresses that the slot of a task keeps on a network, if they suit the task.
pub(crate) fn addresses_for<'s>(
    service: &'s Service,
    task: &Task,
    requested: &NetworkAttachmentSpec,
) -> Option<&'s [IpNet]> {
    let mut entries = service.endpoint.kept_addresses.iter();
    let entry = entries.find(|entry| {
        entry.owner() == SlotOwner::of(task) && Some(entry.network) == requested.target.id()
    })?;
    includes(&entry.addresses, &requested.addresses).then_some(&entry.addresses)
}

fn is_same_slot(one: &Task, other: &Task) -> bool {
    one.service_id == other.service_id && SlotOwner::of(one) == SlotOwner::of(other)
}

fn includes(addresses: &[IpNet], fixed: &[IpAddr]) -> bool {
    fixed.iter().all(|fixed| addresses.iter().any(|address| address.addr() == *fixed))
}

/// The newest task of each slot that is meant to run.
fn current_tasks<'s>(state: &'s State, service: &Service) -> BTreeMap<SlotOwner, &'s Task> {
    let mut tasks: Vec<&Task> = state
        .tasks_of_service(service.id)
        .map(|task| &**task)
        .filter(|task| task.is_runnable())
        .collect();
    tasks.sort_by_key(|task| (task.meta.creation(), task.id));
    tasks.into_iter().map(|task| (SlotOwner::of(task), task)).collect()
}

/// The latest other task of the slot that has got as far as its networks.
fn predecessor<'s>(state: &'s State, task: &Task) -> Option<&'s Task> {
    let others = state.tasks_in_slot(task.service_id, task.slot).map(|other| &**other);
    others
        .filter(|other| other.id != task.id && is_same_slot(other, task))
        .filter(|other| !other.attachments.is_empty() && !state.lacks_addresses(other))
        .max_by_key(|other| (other.meta.creation(), other.id))
}

/// Whether a slot without entries gets them with this task. One that was stored without any
/// only does so in a deployment, because its name then resolves to another address.
fn begins_to_keep(state: &State, task: &Task) -> bool {
    task.spec.has_fixed_address()
        || (task.attachments.is_empty()
            && predecessor(state, task).is_none_or(|old| !old.spec.is_same_work(&task.spec)))
}

fn addresses_on(task: &Task, network: NetworkId) -> Option<&[IpNet]> {
    let attachment = task.attachments.iter().find(|attachment| attachment.network == network)?;
    (!attachment.addresses.is_empty()).then_some(&attachment.addresses)
}

/// The entry of a task's slot for one of its networks.
fn entry_of(
    pass: &mut AllocationPass<'_>,
    service: &Service,
    task: &Task,
    requested: &NetworkAttachmentSpec,
) -> Option<KeptAddresses> {
    let state = pass.state;
    let network = state.network(requested.target.id()?)?;
    if !network.spec.driver.is_global() {
        return None;
    }
    let owner = SlotOwner::of(task);
    let own = addresses_on(task, network.id);
    let earlier = || addresses_on(predecessor(state, task)?, network.id);
    let is_usable = |addresses: &&[IpNet]| {
        includes(addresses, &requested.addresses)
            && addresses.iter().map(IpNet::addr).all(|address| {
                requested.addresses.contains(&address)
                    || is_unclaimed(pass, service, owner, network.id, address)
            })
    };
    let known = own
        .filter(is_usable)
        .or_else(|| addresses_for(service, task, requested).filter(is_usable))
        .or_else(|| earlier().filter(is_usable));
    let addresses = match known {
        Some(addresses) => addresses.to_vec(),
        None if own.is_some() => return None,
        None if requested.addresses.is_empty() => {
            pass.allocate_addresses(network, AddressOwner::Service(service.id)).ok()?
        }
        None => complete_fixed(pass, service, network, &requested.addresses)?,
    };
    for address in &addresses {
        pass.allocations.reserve(network.id, address.addr(), service.id);
    }
    let SlotOwner { slot, node } = owner;
    Some(KeptAddresses { slot, node, network: network.id, addresses, is_named: false })
}

/// Whether an address is free, or only in use by this slot.
fn is_unclaimed(
    pass: &AllocationPass<'_>,
    service: &Service,
    owner: SlotOwner,
    network: NetworkId,
    address: IpAddr,
) -> bool {
    match pass.allocations.holder(network, address) {
        Some(AddressOwner::Service(_)) => false,
        Some(AddressOwner::Task(id)) => pass
            .state
            .task(id)
            .is_some_and(|task| task.service_id == service.id && SlotOwner::of(task) == owner),
        None => {
            let is_of_sibling = service.endpoint.kept_addresses.iter().any(|entry| {
                entry.owner() != owner
                    && entry.network == network
                    && includes(&entry.addresses, &[address])
            });
            let mut reserving = pass.allocations.reserved_by(network, address);
            !is_of_sibling && reserving.all(|other| other == service.id)
        }
    }
}

/// Whether an idle slot still keeps an entry. `active` are those of the slots with tasks.
fn stays_idle(
    pass: &AllocationPass<'_>,
    service: &Service,
    entry: &KeptAddresses,
    active: &[KeptAddresses],
) -> bool {
    let mut networks = service.spec.task.networks.iter();
    let requested = networks.find(|requested| requested.target.id() == Some(entry.network));
    let is_taken_over = active.iter().any(|other| {
        other.network == entry.network
            && other.addresses.iter().any(|address| entry.addresses.contains(address))
    });
    let mut addresses = entry.addresses.iter().map(IpNet::addr);
    requested.is_some_and(|requested| includes(&entry.addresses, &requested.addresses))
        && !is_taken_over
        && entry.node.is_none_or(|node| pass.state.node(node).is_some())
        && addresses.all(|own| is_unclaimed(pass, service, entry.owner(), entry.network, own))
}

/// The fixed addresses, and a free one for each other subnet of their segment.
fn complete_fixed(
    pass: &mut AllocationPass<'_>,
    service: &Service,
    network: &Network,
    fixed: &[IpAddr],
) -> Option<Vec<IpNet>> {
    let fixed_in = |subnet: &Subnet| {
        let range = AddressRange::for_fixed(network, subnet);
        fixed.iter().copied().find(|address| range.contains(*address))
    };
    let vni = network.subnets.iter().find(|subnet| fixed_in(subnet).is_some())?.vni;
    let segment = network.subnets.iter().filter(|subnet| subnet.vni == vni);
    let addresses = segment.map(|subnet| {
        let owner = AddressOwner::Service(service.id);
        let address = fixed_in(subnet).or_else(|| pass.allocations.take(network, subnet, owner))?;
        IpNet::new(address, subnet.subnet.prefix_len()).ok()
    });
    addresses.collect::<Option<Vec<_>>>().filter(|addresses| includes(addresses, fixed))
}

#[cfg(test)]
mod tests;
