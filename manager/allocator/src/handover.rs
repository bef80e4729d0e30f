//! Passes the addresses of a slot from a task to its successor.
//!
//! Two tasks that have not ended never have the same address. A successor thus starts without the
//! address. It is scheduled like any task, and its node downloads the image while it waits.
//!
//! ```text
//! db.1 (old)  10.0.1.3  is stopping         db.1 (new)  no address  PENDING, then PREPARING
//! db.1 (old)  10.0.1.3  has ended           db.1 (new)  10.0.1.3    its container is created
//! ```
//!
//! A task on a lost node never reports its end. It keeps the address as long as it could be
//! reinstated, which is until its successor is due to start on another node. Then it is
//! *superseded*: one transaction takes the address from it, and gives it to the successor.

use std::collections::BTreeMap;

use ipnet::IpNet;
use store::{Action, AddressOwner};
use types::{Network, Service, Task, TaskId, TaskState};

use crate::kept;
use crate::pass::AllocationPass;

/// Takes the addresses of a slot for its task, unless something still has one of them.
pub(crate) fn take_if_free(
    pass: &mut AllocationPass<'_>,
    task: &Task,
    network: &Network,
    addresses: &[IpNet],
) -> bool {
    let is_free = |address: &IpNet| pass.allocations.holder(network.id, address.addr()).is_none();
    let are_free = addresses.iter().all(is_free);
    if are_free {
        for address in addresses {
            pass.allocations.hold(network.id, address.addr(), AddressOwner::Task(task.id));
        }
    }
    are_free
}

/// The transaction that gives a scheduled task all addresses that it lacks; `None` if it must wait.
pub(crate) fn plan(
    pass: &mut AllocationPass<'_>,
    task: &Task,
    service: &Service,
) -> Option<Vec<Action>> {
    let state = pass.state;
    let owner = AddressOwner::Task(task.id);
    let mut successor = task.clone();
    let mut superseded: BTreeMap<TaskId, Task> = BTreeMap::new();
    for attachment in successor.attachments.iter_mut().filter(|own| own.addresses.is_empty()) {
        let network = state.network(attachment.network)?;
        if !network.spec.driver.is_global() {
            continue;
        }
        let mut networks = task.spec.networks.iter();
        let requested = networks.find(|requested| requested.target.id() == Some(network.id))?;
        let kept = kept::addresses_for(service, task, requested);
        let mut holders = vec![];
        for address in kept.into_iter().flatten() {
            match pass.allocations.holder(network.id, address.addr()) {
                Some(AddressOwner::Task(id)) => holders.push(state.task(id)?),
                Some(AddressOwner::Service(_)) => return None,
                None => {}
            }
        }
        // The orchestrator may want both tasks to run, for example after a change of the order.
        let overlaps = is_due(task) && holders.iter().any(|holder| holder.is_runnable());
        attachment.addresses = match kept {
            Some(kept) if holders.iter().all(|holder| is_superseded(holder, task)) => kept.to_vec(),
            Some(_) if !overlaps => return None,
            Some(_) | None if !requested.addresses.is_empty() => return None,
            Some(_) | None => {
                holders.clear();
                pass.allocate_addresses(network, owner).ok()?
            }
        };
        for holder in holders {
            let old = superseded.entry(holder.id).or_insert_with(|| Task::clone(holder));
            let on_network = old.attachments.iter_mut().filter(|old| old.network == network.id);
            on_network.for_each(|old| old.addresses.clear());
        }
        for address in &attachment.addresses {
            pass.allocations.hold(network.id, address.addr(), owner);
        }
    }
    let changed = superseded.into_values().chain([successor]);
    Some(changed.map(|task| Action::Update(task.into())).collect())
}

/// Whether the orchestrator no longer waits for the predecessor, and the task has a node.
fn is_due(task: &Task) -> bool {
    task.desired_state == TaskState::Running && task.status.state >= TaskState::Assigned
}

/// On the successor's own node, the daemon runs and soon reports the end of the holder.
fn is_superseded(holder: &Task, successor: &Task) -> bool {
    let has_no_node = holder.status.state < TaskState::Assigned;
    !holder.is_runnable()
        && (has_no_node || (is_due(successor) && holder.node_id != successor.node_id))
}
