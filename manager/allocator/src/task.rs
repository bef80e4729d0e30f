//! Allocates the network attachments of a task.

use ipnet::IpNet;
use store::{Action, AddressOwner};
use types::network::{NetworkAttachment, NetworkAttachmentSpec, PublishedPort};
use types::{Network, Service, Task, TaskState, TaskStatus, Timestamp};

use crate::pass::{AllocationError, AllocationPass};
use crate::{handover, kept};

/// Allocates the attachments of a task: to the networks of its spec, and to ingress if its service
/// publishes ports or has routes.
pub(crate) fn allocate_attachments(
    pass: &mut AllocationPass<'_>,
    task: &Task,
    service: &Service,
) -> Result<Vec<NetworkAttachment>, AllocationError> {
    let mut attachments = vec![];
    let outcome = add_attachments(pass, task, service, &mut attachments);
    if outcome.is_err() {
        // If one network fails, the addresses that the task has taken on the others are released.
        for attachment in &attachments {
            for address in &attachment.addresses {
                pass.allocations.release(attachment.network, address.addr());
            }
        }
    }
    outcome.map(|()| attachments)
}

fn add_attachments(
    pass: &mut AllocationPass<'_>,
    task: &Task,
    service: &Service,
    attachments: &mut Vec<NetworkAttachment>,
) -> Result<(), AllocationError> {
    let owner = AddressOwner::Task(task.id);
    for requested in &task.spec.networks {
        // The predefined networks (host, none and bridge) need no attachment.
        let Some(network) = pass.resolve_network(&requested.target)? else { continue };
        // On a node-local network, the list stays empty, because the node allocates the address.
        let is_global = network.spec.driver.is_global();
        let addresses =
            if is_global { addresses_on(pass, task, service, network, requested)? } else { vec![] };
        attachments.push(NetworkAttachment {
            network: network.id,
            addresses,
            aliases: requested.aliases.clone(),
        });
    }
    if let Some(ingress) = pass.ingress_of(service)? {
        attachments.push(NetworkAttachment {
            network: ingress.id,
            addresses: pass.allocate_addresses(ingress, owner)?,
            aliases: vec![],
        });
    }
    Ok(())
}

/// The addresses of a task on an overlay network. Empty if it must wait for those of its slot.
fn addresses_on(
    pass: &mut AllocationPass<'_>,
    task: &Task,
    service: &Service,
    network: &Network,
    requested: &NetworkAttachmentSpec,
) -> Result<Vec<IpNet>, AllocationError> {
    if let Some(kept) = kept::addresses_for(service, task, requested) {
        let is_taken = handover::take_if_free(pass, task, network, kept);
        return Ok(if is_taken { kept.to_vec() } else { vec![] });
    }
    match requested.addresses.first() {
        Some(fixed) if !network.subnets.is_empty() => {
            let name = &network.spec.name;
            let unusable = || format!("network {name} cannot provide the fixed address {fixed}");
            let reason = pass.allocations.exhaustion(network).unwrap_or_else(unusable);
            Err(AllocationError::Unavailable(reason))
        }
        Some(_) | None => pass.allocate_addresses(network, AddressOwner::Task(task.id)),
    }
}

/// The action that moves the task to PENDING: a plain status change, unless it has allocations.
pub(crate) fn pending_action(
    task: &Task,
    attachments: Vec<NetworkAttachment>,
    host_ports: Vec<PublishedPort>,
    now: Timestamp,
) -> Action {
    let status = TaskStatus {
        state: TaskState::Pending,
        timestamp: now,
        message: "pending task scheduling".to_owned(),
        ..TaskStatus::default()
    };
    if attachments.is_empty() && host_ports.is_empty() {
        return Action::TaskStatus { task: task.id, status };
    }
    Action::TaskAllocate { task: task.id, attachments, host_ports, status }
}

/// The action that reports why a task waits. `None` if it has already been reported.
pub(crate) fn waiting_action(task: &Task, reason: String, now: Timestamp) -> Option<Action> {
    (task.status.err != reason).then(|| Action::TaskStatus {
        task: task.id,
        status: TaskStatus {
            state: TaskState::New,
            timestamp: now,
            message: "waiting for addresses".to_owned(),
            err: reason,
            ..TaskStatus::default()
        },
    })
}
