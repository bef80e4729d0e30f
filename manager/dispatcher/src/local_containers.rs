//! Local containers on attachable networks. The leader stores a task without a service for each of
//! them, which holds its addresses and makes its names known to other nodes.
//!
//! A node always sends its complete list of such containers, so that the leader also removes the
//! tasks of containers that ended while the node had no session.

use std::collections::BTreeSet;
use std::sync::Arc;

use proto::dispatcher::{self as wire, manager_message};
use store::{Action, AddressOwner, ObjectId, ProposeError, RefusalReason, State};
use tokio::sync::mpsc;
use tonic::Status;
use types::local::{ConnectedContainer, ContainerAttachments, NetworkEndpoint};
use types::network::NetworkAttachment;
use types::{
    Labels, Meta, Network, NetworkId, NodeId, ServiceId, Task, TaskId, TaskState, TaskStatus,
    Version,
};

use crate::leadership::Leadership;
use crate::mailbox::Mailbox;
use crate::outgoing::Outgoing;
use crate::writer::write_failure_status;

/// Maximum number of containers of a node.
const CONTAINERS_MAX: usize = 1000;
/// Maximum number of networks of a container, and of its names on each of them.
const NETWORKS_OR_ALIASES_MAX: usize = 128;
/// Longest name in DNS.
const NAME_BYTES_MAX: usize = 253;
/// Maximum number of attempts to store a container; another node can take its addresses meanwhile.
const TRIES_MAX: usize = 16;

/// Stores all local containers of a node that are on networks of the swarm, and sends the response.
pub(crate) async fn attach_and_respond(
    leadership: Arc<Leadership>,
    node: NodeId,
    containers: wire::ConnectedContainers,
    outgoing: mpsc::Sender<Result<Outgoing, Status>>,
    mailbox: Arc<Mailbox>,
) {
    match attach_all(&leadership, node, containers).await {
        Ok(attached) => {
            let message = manager_message::Message::ContainersAttached(attached);
            // The session may have ended.
            drop(outgoing.send(Ok(message.into())).await);
        }
        // The message is invalid, or this manager is losing its leadership.
        Err(status) => mailbox.end(status),
    }
}

async fn attach_all(
    leadership: &Leadership,
    node: NodeId,
    message: wire::ConnectedContainers,
) -> Result<wire::ContainersAttached, Status> {
    let containers: Vec<ConnectedContainer> = message
        .containers
        .into_iter()
        .map(ConnectedContainer::try_from)
        .collect::<Result<_, _>>()
        .map_err(|error| Status::invalid_argument(format!("invalid local container: {error}")))?;
    remove_unlisted_tasks(leadership, node, &containers).await?;
    let mut attached = vec![];
    for (index, container) in containers.iter().enumerate() {
        let result = match check_limits(index, container) {
            Ok(()) => attach(leadership, node, container).await?,
            Err(problem) => Err(problem),
        };
        let mut response =
            ContainerAttachments { id: container.id, attachments: vec![], problem: String::new() };
        match result {
            Ok(attachments) => response.attachments = attachments,
            Err(problem) => response.problem = problem,
        }
        attached.push((&response).into());
    }
    Ok(wire::ContainersAttached { containers: attached })
}

/// Removes the tasks of containers that have ended or left their networks.
pub(crate) async fn remove_unlisted_tasks(
    leadership: &Leadership,
    node: NodeId,
    containers: &[ConnectedContainer],
) -> Result<(), Status> {
    let listed: BTreeSet<TaskId> = containers.iter().map(|container| container.id).collect();
    loop {
        let state = leadership.store.state();
        let is_unlisted = |task: &&Arc<Task>| task.is_local() && !listed.contains(&task.id);
        let Some(task) = state.tasks_on_node(node).find(is_unlisted) else { return Ok(()) };
        let remove = Action::Remove { id: ObjectId::Task(task.id), version: None };
        match leadership.proposer.propose(vec![remove]).await {
            // A refusal means that the task was removed at the same time.
            Ok(_) | Err(ProposeError::Refused(_)) => {}
            Err(error) => return Err(write_failure_status(error)),
        }
    }
}

/// Limits what a node can store on every manager. `index` is the container's position in its list.
fn check_limits(index: usize, container: &ConnectedContainer) -> Result<(), String> {
    if index >= CONTAINERS_MAX {
        return Err(format!(
            "the node already has {CONTAINERS_MAX} containers on networks of the swarm"
        ));
    }
    let networks = &container.networks;
    let mut alias_counts = networks.iter().map(|network| network.aliases.len());
    let has_too_many_aliases = alias_counts.any(|count| count > NETWORKS_OR_ALIASES_MAX);
    if has_too_many_aliases || networks.len() > NETWORKS_OR_ALIASES_MAX {
        return Err(format!("it has more than {NETWORKS_OR_ALIASES_MAX} networks or aliases"));
    }
    let is_invalid = |name: &&String| {
        name.is_empty() || name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control)
    };
    let mut names = networks.iter().flat_map(|network| &network.aliases).chain([&container.name]);
    match names.find(is_invalid) {
        Some(name) => Err(format!("{name:?} is not a valid name of a container")),
        None => Ok(()),
    }
}

/// Stores a container. The inner error is shown to its user; the outer one ends the session.
async fn attach(
    leadership: &Leadership,
    node: NodeId,
    container: &ConnectedContainer,
) -> Result<Result<Vec<NetworkAttachment>, String>, Status> {
    let mut last_refusal = "its networks keep changing: try again".to_owned();
    for _ in 0..TRIES_MAX {
        let state = leadership.store.state();
        let actions = match plan(&state, node, container) {
            Ok(Step::Attached(attachments)) => return Ok(Ok(attachments)),
            Ok(Step::Change(actions)) => actions,
            Err(problem) => return Ok(Err(problem)),
        };
        match leadership.proposer.propose(actions).await {
            // The next round reads the stored attachments.
            Ok(_) => {}
            Err(ProposeError::Refused(refusal)) => match refusal.reason {
                // The state has changed since the plan, which is therefore made again.
                RefusalReason::Stale => last_refusal = refusal.to_string(),
                // For a conflict, `object` is the complete message for the user.
                RefusalReason::Conflict => return Ok(Err(refusal.object)),
                _ => return Ok(Err(refusal.to_string())),
            },
            Err(error) => return Err(write_failure_status(error)),
        }
    }
    Ok(Err(last_refusal))
}

/// The next step for a container.
#[derive(Debug, PartialEq)]
enum Step {
    /// It is already stored, with these attachments, in the order of the request.
    Attached(Vec<NetworkAttachment>),
    Change(Vec<Action>),
}

fn plan(state: &State, node: NodeId, container: &ConnectedContainer) -> Result<Step, String> {
    let id = container.id;
    let stored = state.task(id);
    if stored.is_some_and(|task| !task.is_local() || task.node_id != Some(node)) {
        return Err(format!("ID {id} belongs to another task"));
    }
    let mut actions = vec![];
    match stored {
        // `service_name` holds the name of the container, which a user can change.
        Some(task) if task.service_name == container.name => {}
        Some(task) => actions.push(Action::Update(
            Task { service_name: container.name.clone(), ..Task::clone(task) }.into(),
        )),
        None => actions.push(Action::Create(new_task(node, container).into())),
    }
    let attachments = stored.map_or(&[][..], |task| &task.attachments);
    let mut kept = vec![];
    let mut new = vec![];
    for requested in &container.networks {
        let network = find_network(state, &requested.network)?;
        match attachments.iter().find(|existing| fulfills(existing, network.id, requested)) {
            Some(attachment) => kept.push(attachment.clone()),
            None => new.push(new_attachment(state, network, id, requested)?),
        }
    }
    let obsolete = attachments.iter().filter(|existing| !kept.contains(existing));
    actions.extend(
        obsolete.map(|existing| Action::TaskDisconnect { task: id, network: existing.network }),
    );
    actions.extend(new.into_iter().map(|attachment| Action::TaskConnect { task: id, attachment }));
    Ok(if actions.is_empty() { Step::Attached(kept) } else { Step::Change(actions) })
}

/// Whether an attachment already is what the container requests on this network.
fn fulfills(existing: &NetworkAttachment, network: NetworkId, requested: &NetworkEndpoint) -> bool {
    let has_address = |ip| existing.addresses.iter().any(|address| address.addr() == ip);
    existing.network == network
        && existing.aliases == requested.aliases
        && requested.ips.iter().copied().all(has_address)
}

fn new_attachment(
    state: &State,
    network: &Network,
    id: TaskId,
    requested: &NetworkEndpoint,
) -> Result<NetworkAttachment, String> {
    for ip in &requested.ips {
        let holder = state.allocations().holder(network.id, *ip);
        if holder.is_some_and(|holder| holder != AddressOwner::Task(id)) {
            let name = &network.spec.name;
            return Err(format!(
                "{ip} on network {name} is in use: omit --ip to allocate a free address"
            ));
        }
    }
    let addresses = if network.spec.driver.is_global() {
        state.free_addresses(network, id, &requested.ips)
    } else {
        // Only networks that span nodes have addresses here. The store refuses to attach to others.
        Ok(vec![])
    };
    Ok(NetworkAttachment {
        network: network.id,
        addresses: addresses.map_err(|(_reason, problem)| problem)?,
        aliases: requested.aliases.clone(),
    })
}

/// Finds a network by its name, ID or unique ID prefix.
fn find_network<'a>(state: &'a State, key: &str) -> Result<&'a Network, String> {
    let exact = key.parse().ok().and_then(|id| state.network(id));
    if let Some(network) = exact.or_else(|| state.network_by_name(key)) {
        return Ok(network);
    }
    let mut with_prefix =
        state.networks().filter(|network| !key.is_empty() && network.id.as_str().starts_with(key));
    match (with_prefix.next(), with_prefix.next()) {
        (Some(network), None) => Ok(network),
        _ => Err(format!("network {key} not found")),
    }
}

/// The task that represents a local container in the store.
fn new_task(node: NodeId, container: &ConnectedContainer) -> Task {
    Task {
        id: container.id,
        meta: Meta::default(),
        // This ID means that the task has no service.
        service_id: ServiceId::MIN,
        service_name: container.name.clone(),
        service_labels: Labels::new(),
        slot: 0,
        node_id: Some(node),
        spec: Arc::default(),
        spec_version: Version::default(),
        routes: vec![],
        listen_timeout: None,
        may_be_unhealthy: false,
        start_period_min: std::time::Duration::ZERO,
        has_service_names: false,
        ignores_exposed_ports: false,
        quick_failures: 0,
        is_stand_in: false,
        job_iteration: None,
        status: TaskStatus { state: TaskState::Running, ..TaskStatus::default() },
        desired_state: TaskState::Running,
        attachments: vec![],
        host_ports: vec![],
    }
}

#[cfg(test)]
mod tests;
