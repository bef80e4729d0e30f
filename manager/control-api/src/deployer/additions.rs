//! The settings that the managers add to the services of a deployer.
//!
//! Operators and deployers deploy the same files in turn, and that must not replace tasks each time:
//!
//! ```text
//! a deployer deploys      everything is added; refused if a running service would lose its node
//! an operator deploys     the additions that a service has stay, while its stack has a deployer
//! a deployer rolls back   the labels are added, but neither the limit nor the constraint
//! ```

use store::State;
use types::blocked::BLOCKED_LABEL;
use types::container_spec::{Mount, MountKind};
use types::deployer::{CONFINED_LABEL, Confinement, MANAGERS, WORKERS_ONLY};
use types::risk::{Risk, RiskKind};
use types::stack::STACK_LABEL;
use types::volume::can_name;
use types::{NodeRole, Service, TaskSpec};
use volumes::{Volumes, named_volumes};

/// The limit of each container for which a deployer sets none.
pub(super) const MEMORY_BYTES_DEFAULT: u64 = 512 << 20;

/// Adds a memory limit, keeps the tasks off the managers, and marks the volumes.
pub(super) fn add(deployer: &Confinement, stack: &str, task: &mut TaskSpec) {
    if task.resources.limits.memory_bytes == 0 {
        task.resources.limits.memory_bytes = MEMORY_BYTES_DEFAULT;
    }
    if lacks_constraint(deployer, task) {
        task.placement.constraints.push(WORKERS_ONLY.into());
    }
    volume_mounts(task).for_each(|mount| mark(mount, stack));
    // On a shared network, an alias such as `db` would receive the traffic of others.
    for attachment in &mut task.networks {
        if deployer.has(&format!("network={}", attachment.target)) {
            attachment.aliases.clear();
        }
    }
}

/// Adds what protects other stacks to an earlier spec, which refers to networks by their IDs.
pub(super) fn add_to_earlier(state: &State, stack: &str, task: &mut TaskSpec) {
    volume_mounts(task).for_each(|mount| mark(mount, stack));
    for attachment in &mut task.networks {
        let Some(network) = attachment.target.id().and_then(|id| state.network(id)) else {
            continue;
        };
        if network.spec.labels.get(STACK_LABEL).is_none_or(|owner| owner != stack) {
            attachment.aliases.clear();
        }
    }
}

/// Gives the task of an operator those additions of a deployer that the `stored` one has.
pub(super) fn keep(
    deployer: &Confinement,
    state: &State,
    stack: &str,
    stored: &TaskSpec,
    task: &mut TaskSpec,
) {
    let mut confined = task.clone();
    add(deployer, stack, &mut confined);
    deployer.blocked().add_to(&mut confined.container.labels);
    let limit = confined.resources.limits.memory_bytes;
    if limit == stored.resources.limits.memory_bytes
        && task.resources.reservations.memory_bytes <= limit
    {
        task.resources.limits.memory_bytes = limit;
    }
    // Other constraints can be meant for a manager.
    if confined.placement.constraints == stored.placement.constraints {
        task.placement.constraints = confined.placement.constraints;
    }
    if let Some(blocked) = confined.container.labels.remove(BLOCKED_LABEL)
        && stored.container.labels.get(BLOCKED_LABEL) == Some(&blocked)
    {
        task.container.labels.insert(BLOCKED_LABEL.to_owned(), blocked);
    }
    for mount in volume_mounts(task) {
        let old = stored.container.mount_at(&mount.target).filter(|old| old.source == mount.source);
        if old.is_some_and(|old| old.volume.labels.contains_key(CONFINED_LABEL)) {
            mark(mount, stack);
        }
    }
    for (attachment, added) in task.networks.iter_mut().zip(confined.networks) {
        let id = state.network_by_name(&attachment.target.to_string()).map(|network| network.id);
        if stored.networks.iter().any(|old| old.target.id() == id && old.aliases == added.aliases) {
            attachment.aliases = added.aliases;
        }
    }
}

/// The reason why the added constraint would stop a service for good. `task` is its next spec.
pub(super) fn placement_problem(
    deployer: &Confinement,
    state: &State,
    stored: &Service,
    task: &TaskSpec,
) -> Option<String> {
    if !lacks_constraint(deployer, &stored.spec.task) {
        return None;
    }
    if let Some((volume, node)) = volume_on_manager(state, stored, task) {
        return Some(format!(
            "a deployer's tasks run on workers, but volume {volume} is on manager {node}: an \
             operator can run `swarmctl volume move {volume} --to WORKER`, or the grant managers \
             would allow it"
        ));
    }
    let mut workers = state.nodes().filter(|node| node.role == NodeRole::Worker);
    let tasks = state.tasks_of_service(stored.id).filter(|task| task.holds_resources());
    let mut nodes = tasks.filter_map(|task| state.node(task.node_id?));
    let is_stranded = nodes.any(|node| node.role == NodeRole::Manager)
        && !workers.any(|node| scheduler::is_eligible(&task.placement, node));
    is_stranded.then(|| {
        "a deployer's tasks run on workers, but no active worker suits this service: the grant \
         managers would allow it"
            .to_owned()
    })
}

/// A local volume that `task` needs and that is on a manager, with the name of that node.
pub(super) fn volume_on_manager(
    state: &State,
    stored: &Service,
    task: &TaskSpec,
) -> Option<(String, String)> {
    Volumes::new(state).views_of(stored).into_iter().find_map(|view| {
        let node = state.node(view.node?).filter(|node| node.role == NodeRole::Manager)?;
        let is_needed = named_volumes(task).any(|mount| can_name(&mount.source, &view.name));
        (is_needed && !view.is_shared).then(|| (view.name, node.hostname()))
    })
}

/// The risk of the added limit for a service that has had none. `task` has no additions yet.
pub(super) fn memory_risk(stored: &Service, task: &TaskSpec) -> Option<Risk> {
    let name = &stored.spec.name;
    let limits = [&*stored.spec.task, task].map(|spec| spec.resources.limits.memory_bytes);
    (limits == [0, 0]).then(|| {
        let problem = format!(
            "service {name} has no memory limit, but with a deployer its tasks are killed above {} MiB",
            MEMORY_BYTES_DEFAULT >> 20
        );
        let remedy = "set deploy.resources.limits.memory to what it needs";
        Risk::new(RiskKind::AddedLimit, name, "memory", problem, remedy)
    })
}

/// A service with a volume stops before its successor starts, so users notice its restart.
pub(crate) fn restart_warning(stored: &Service) -> Option<String> {
    let spec = &stored.spec;
    let is_unmarked =
        named_volumes(&spec.task).any(|mount| !mount.volume.labels.contains_key(CONFINED_LABEL));
    (is_unmarked && !spec.mode.is_job() && spec.mode.replicas() != Some(0)).then(|| {
        format!("the first deployment of a deployer restarts service {}, to confine it", spec.name)
    })
}

fn lacks_constraint(deployer: &Confinement, task: &TaskSpec) -> bool {
    !deployer.has(MANAGERS) && !task.placement.constraints.contains(&WORKERS_ONLY.into())
}

fn volume_mounts(task: &mut TaskSpec) -> impl Iterator<Item = &mut Mount> {
    task.container.mounts.iter_mut().filter(|mount| mount.kind == MountKind::Volume)
}

fn mark(mount: &mut Mount, stack: &str) {
    mount.volume.labels.insert(STACK_LABEL.to_owned(), stack.to_owned());
    mount.volume.labels.insert(CONFINED_LABEL.to_owned(), "true".to_owned());
}
