//! Problems of volumes: unreachable or missing data, and unused copies that remain after an import.
//! The source of a mount can have placeholders, as in `db-{{.Task.Slot}}`, which each task expands.

use template::task::{TaskNode, expand};
use types::container_spec::{Mount, MountKind};
use types::host_check::{Check, Finding};
use types::node::{NodeState, NodeVolume};
use types::volume::can_name as can_expand_to;
use types::{Node, Service, Task};

/// A service that mounts named volumes, with its tasks.
pub(crate) struct ServiceWithTasks {
    pub(crate) service: Service,
    pub(crate) tasks: Vec<Task>,
}

/// Whether the tasks of a service, also of a global one, depend on the volumes of nodes.
pub(crate) fn depends_on_node_volumes(service: &Service) -> bool {
    node_bound_mounts(service).chain(directory_mounts(service)).next().is_some()
}

/// The mounts of named volumes whose files are in the state directory of the daemon.
fn directory_mounts(service: &Service) -> impl Iterator<Item = &Mount> {
    service.spec.task.container.mounts.iter().filter(|mount| {
        mount.kind == MountKind::Volume
            && !mount.source.is_empty()
            && mount.volume.driver_config.is_directory()
    })
}

/// The problems of the volumes whose data only this node has.
pub(crate) fn check(node: &Node, nodes: &[Node], services: &[ServiceWithTasks]) -> Vec<Finding> {
    let of_present_volumes = unshared_volumes(node).filter_map(|volume| {
        if is_running(node) {
            unused_copy(node, volume, nodes, services)
        } else {
            unreachable_volume(node, volume, nodes, services)
        }
    });
    let of_missing_volumes = node.missing_volumes().iter().filter_map(|name| {
        let user = services.iter().find(|user| {
            directory_mounts(&user.service).any(|mount| can_expand_to(&mount.source, name))
        })?;
        let problem = format!(
            "this node has returned without volume {name}, so no task that mounts it starts here"
        );
        let remedy = restore_command(&user.service).map_or_else(
            || types::cluster::missing_volume_remedy(node, name),
            |command| format!("mount its disk and restart swarmd, or restore it with `{command}`"),
        );
        Some(Finding::error(Check::Volumes, problem, remedy))
    });
    of_missing_volumes.chain(of_present_volumes).collect()
}

/// The command that restores a service, if the service has scheduled backups.
fn restore_command(service: &Service) -> Option<String> {
    service.spec.backup().map(|_| format!("swarmctl service restore {}", service.spec.name))
}

/// Reports a volume of a node that does not run, if a service needs it.
fn unreachable_volume(
    node: &Node,
    volume: &NodeVolume,
    nodes: &[Node],
    services: &[ServiceWithTasks],
) -> Option<Finding> {
    let name = &volume.name;
    let user = services.iter().find(|user| user.lacks(volume, nodes))?;
    let service = &user.service.spec.name;
    let state = node.status.state;
    let problem = format!("volume {name} of service {service} is on this node, which is {state}");
    let command = restore_command(&user.service)
        .unwrap_or_else(|| format!("swarmctl volume import --node NODE --replace {name} FILE"));
    let remedy = format!("start the node, or restore a backup with `{command}`");
    Some(Finding::error(Check::Volumes, problem, remedy))
}

/// Reports a copy that no task uses while another running node has one too, if either comes from
/// `swarmctl volume import`. Otherwise, unused copies are normal remains of earlier replicas.
fn unused_copy(
    node: &Node,
    volume: &NodeVolume,
    nodes: &[Node],
    services: &[ServiceWithTasks],
) -> Option<Finding> {
    let name = &volume.name;
    let user = services.iter().find(|user| user.mounts_volume(name))?;
    let is_here = |task: &Task| task.is_runnable() && uses(task, node, name);
    if services.iter().flat_map(|user| &user.tasks).any(is_here) {
        return None;
    }
    let is_competing_copy = |copy: &NodeVolume| {
        copy.name == *name && (copy.imported_at.is_set() || volume.imported_at.is_set())
    };
    let other = nodes.iter().find(|other| {
        other.id != node.id && is_running(other) && unshared_volumes(other).any(is_competing_copy)
    })?;
    let problem = format!(
        "no task uses this copy of volume {name} of service {}, and node {} has another one",
        user.service.spec.name,
        other.hostname()
    );
    let remedy = format!(
        "if it is outdated, remove it with `swarmctl volume rm --node {} {name}`",
        node.hostname()
    );
    Some(Finding::warning(Check::Volumes, problem, remedy))
}

impl ServiceWithTasks {
    fn mounts_volume(&self, volume: &str) -> bool {
        node_bound_mounts(&self.service).any(|mount| can_expand_to(&mount.source, volume))
    }

    /// Whether the service needs a volume, and has no replacement for it on the nodes that run.
    fn lacks(&self, lost: &NodeVolume, nodes: &[Node]) -> bool {
        let volume = lost.name.as_str();
        let running_nodes: Vec<&Node> = nodes.iter().filter(|node| is_running(node)).collect();
        let tasks: Vec<&Task> = self.tasks.iter().filter(|task| task.is_runnable()).collect();
        let has_copy = |task: &&Task| running_nodes.iter().any(|node| uses(task, node, volume));
        // A name with placeholders belongs to one slot. With a fixed name, each task needs a copy.
        let is_for_all_slots = node_bound_mounts(&self.service).any(|mount| mount.source == volume);
        let is_replaced =
            tasks.iter().any(has_copy) && (!is_for_all_slots || tasks.iter().all(has_copy));
        // A newer import on a running node that no task uses yet is a freshly restored backup.
        let is_restored = running_nodes.iter().any(|node| {
            let mut copies = unshared_volumes(node).filter(|copy| copy.name == volume);
            copies.any(|copy| copy.imported_at > lost.imported_at)
                && !tasks.iter().any(|task| uses(task, node, volume))
        });
        self.mounts_volume(volume) && !is_replaced && !is_restored
    }
}

/// Whether a task is on this node, and mounts this volume there.
fn uses(task: &Task, node: &Node, volume: &str) -> bool {
    if task.node_id != Some(node.id) {
        return false;
    }
    let Some(description) = &node.description else { return false };
    task.spec.container.mounts.iter().any(|mount| {
        let task_node =
            TaskNode { hostname: &description.hostname, platform: &description.platform };
        expand(&mount.source, task, task_node).is_ok_and(|name| name == volume)
    })
}

/// The mounts of volumes that tie a task to a node. Tasks of global services belong to their node,
/// so they never wait for its volumes. A plugin's volume (`binds_to_node` is `None`) counts too.
fn node_bound_mounts(service: &Service) -> impl Iterator<Item = &Mount> {
    let is_global = service.spec.mode.is_global();
    service.spec.task.container.mounts.iter().filter(move |mount| {
        !is_global
            && mount.kind == MountKind::Volume
            && !mount.source.is_empty()
            && mount.volume.driver_config.binds_to_node() != Some(false)
    })
}

fn unshared_volumes(node: &Node) -> impl Iterator<Item = &NodeVolume> {
    let volumes = node.description.iter().flat_map(|description| &description.volumes);
    volumes.filter(|volume| !volume.is_shared)
}

fn is_running(node: &Node) -> bool {
    matches!(node.status.state, NodeState::Ready | NodeState::Unknown)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::testing::{node, service, task};
    use types::{NodeId, TaskState, Timestamp};

    use super::*;

    /// Values of `imported_at`.
    const NOT_IMPORTED: u64 = 0;
    const IMPORTED: u64 = 5;

    /// The service `web` with a volume, and the node of the task in each slot (`None`: unassigned).
    fn mounting_service(source: &str, task_nodes: &[Option<u128>]) -> ServiceWithTasks {
        let mut service = service(1);
        Arc::make_mut(&mut service.spec.task).container.mounts =
            vec![Mount { kind: MountKind::Volume, source: source.to_owned(), ..Mount::default() }];
        let tasks = (1_u64..)
            .zip(task_nodes)
            .map(|(slot, node_number)| Task {
                slot,
                node_id: node_number.map(NodeId::from_number),
                spec: Arc::clone(&service.spec.task),
                desired_state: TaskState::Running,
                ..task(slot.into())
            })
            .collect();
        ServiceWithTasks { service, tasks }
    }

    /// A node with these volumes.
    fn holder(number: u128, names: &[&str], imported_at: u64) -> Node {
        let volume = |name: &&str| NodeVolume {
            name: (*name).to_owned(),
            imported_at: Timestamp(imported_at),
            ..NodeVolume::default()
        };
        let mut node = node(number);
        node.description.as_mut().unwrap().volumes = names.iter().map(volume).collect();
        node
    }

    /// The problems of the first node.
    fn problems(nodes: &[Node], service: ServiceWithTasks) -> Vec<String> {
        let found = check(&nodes[0], nodes, &[service]).into_iter();
        found.map(|finding| finding.problem).collect()
    }

    #[test]
    fn volumes_of_services_are_reported_while_their_node_does_not_run() {
        let mut nodes = [holder(1, &["db-1", "db-2", "unused"], NOT_IMPORTED)];
        // Other nodes reach the shared `db-2`, so only `db-1` is reported.
        nodes[0].description.as_mut().unwrap().volumes[1].is_shared = true;
        let db = || mounting_service("db-{{.Task.Slot}}", &[None, None]);
        assert!(problems(&nodes, db()).is_empty());
        nodes[0].status.state = NodeState::Down;
        assert_eq!(
            problems(&nodes, db()),
            ["volume db-1 of service web is on this node, which is down"]
        );
    }

    #[test]
    fn volume_that_a_running_node_has_lost_is_reported() {
        let mut nodes = [holder(1, &[], NOT_IMPORTED)];
        nodes[0].description.as_mut().unwrap().missing_volumes = vec!["db".to_owned()];
        assert!(problems(&nodes, mounting_service("db", &[None]))[0].contains("without volume db"));
    }

    #[test]
    fn volume_is_not_missing_once_its_task_has_an_import() {
        // Node 1 is down with the original volume. The import on node 2 replaces it, unless one
        // task already uses the import while another needs a volume of the same name.
        for (source, name, task_nodes, problem_count) in [
            ("db", "db", vec![Some(2)], 0),
            ("db", "db", vec![None], 0),
            ("db", "db", vec![None, Some(2)], 1),
            ("db-{{.Task.Slot}}", "db-1", vec![Some(2), None], 0),
            ("db-{{.Task.Slot}}", "db-1", vec![None, Some(2)], 0),
        ] {
            let mut nodes = [holder(1, &[name], NOT_IMPORTED), holder(2, &[name], IMPORTED)];
            nodes[0].status.state = NodeState::Down;
            let found = problems(&nodes, mounting_service(source, &task_nodes));
            assert_eq!(found.len(), problem_count, "{source} {task_nodes:?}");
        }
    }

    #[test]
    fn import_beside_the_used_copy_is_reported() {
        let nodes = [holder(1, &["db"], IMPORTED), holder(2, &["db"], NOT_IMPORTED)];
        assert_eq!(
            problems(&nodes, mounting_service("db", &[Some(2)])),
            ["no task uses this copy of volume db of service web, and node n2 has another one"]
        );
        assert!(problems(&nodes, mounting_service("db", &[Some(1), Some(2)])).is_empty());
        let without_import = [holder(1, &["db"], NOT_IMPORTED), holder(2, &["db"], NOT_IMPORTED)];
        assert!(problems(&without_import, mounting_service("db", &[Some(2)])).is_empty());
    }
}
