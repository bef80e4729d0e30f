//! Each filter, their order, and the messages. A node of the fixture runs Linux on x86_64, and has
//! 4 CPUs and 4 GiB of memory. `placed` takes the numbers of a task and of its service, the spec,
//! the number of the node, and the state.

use std::sync::Arc;

use types::{Task, TaskState};

use super::*;
use crate::fixture::{labeled_node, node, placed};
use crate::load::Loads;

const SERVICE: u128 = 1;
const OTHER_SERVICE: u128 = 2;
const CPU: u64 = 1_000_000_000;

fn check(spec: &TaskSpec, node: &Node, tasks: &[Task]) -> Result<(), Filter> {
    check_with_ports(spec, &[], node, tasks)
}

fn check_with_ports(
    spec: &TaskSpec,
    ports: &[PublishedPort],
    node: &Node,
    tasks: &[Task],
) -> Result<(), Filter> {
    let mut loads = Loads::default();
    for task in tasks {
        loads.add(task);
    }
    let requirements = Requirements::new(ServiceId::from_number(SERVICE), spec, ports);
    requirements.check(PlannedNode::new(node, &loads))
}

fn spec_with(edit: impl FnOnce(&mut TaskSpec)) -> TaskSpec {
    let mut spec = TaskSpec::default();
    edit(&mut spec);
    spec
}

#[test]
fn only_ready_and_active_nodes_accept_tasks() {
    use Availability::{Active, Drain, Pause};
    use NodeState::{Disconnected, Down, Ready, Unknown};
    for (state, availability, expected) in [
        (Ready, Active, Ok(())),
        (Ready, Pause, Err(Filter::Ready)),
        (Ready, Drain, Err(Filter::Ready)),
        (Unknown, Active, Err(Filter::Ready)),
        (Down, Active, Err(Filter::Ready)),
        (Disconnected, Active, Err(Filter::Ready)),
    ] {
        let mut node = node(1);
        node.status.state = state;
        node.spec.availability = availability;
        assert_eq!(check(&TaskSpec::default(), &node, &[]), expected, "{state} {availability}");
    }
}

#[test]
fn reservations_are_held_until_task_ends() {
    use TaskState::{Assigned, Failed, Pending, Running, Shutdown};
    let reserving = |cpus: u64, gib: u64| {
        spec_with(|spec| {
            spec.resources.reservations.nano_cpus = cpus * CPU;
            spec.resources.reservations.memory_bytes = gib << 30;
        })
    };
    // A task in `state` with a desired state. It leaves 1 CPU and 3 GiB while it has a reservation.
    let existing = |state, desired_state| {
        vec![Task { desired_state, ..placed(1, SERVICE, &Arc::new(reserving(3, 1)), 1, state) }]
    };
    let table = [
        (reserving(4, 4), vec![], Ok(())),
        (reserving(5, 0), vec![], Err(Filter::Resource)),
        (reserving(0, 5), vec![], Err(Filter::Resource)),
        (reserving(1, 3), existing(Running, Running), Ok(())),
        (reserving(2, 0), existing(Running, Running), Err(Filter::Resource)),
        (reserving(0, 4), existing(Assigned, Running), Err(Filter::Resource)),
        // Desired state is SHUTDOWN, but it is still running.
        (reserving(2, 0), existing(Running, Shutdown), Err(Filter::Resource)),
        (reserving(4, 4), existing(Failed, Running), Ok(())),
        // A task only has a reservation once it is assigned.
        (reserving(4, 4), existing(Pending, Running), Ok(())),
    ];
    for (spec, tasks, expected) in table {
        assert_eq!(check(&spec, &node(1), &tasks), expected, "{tasks:?}");
    }
    let without_description = Node { description: None, ..node(1) };
    assert_eq!(check(&reserving(1, 0), &without_description, &[]), Err(Filter::Resource));
    assert_eq!(check(&reserving(0, 0), &without_description, &[]), Ok(()), "it needs nothing");
}

#[test]
fn all_constraints_must_match() {
    let node = labeled_node(1, &[("zone", "a"), ("disk", "ssd")]);
    for (constraints, expected) in [
        (vec![], Ok(())),
        (vec!["node.labels.zone==a"], Ok(())),
        (vec!["node.labels.zone==a", "node.labels.disk==ssd"], Ok(())),
        (vec!["node.labels.zone==a", "node.labels.disk==hdd"], Err(Filter::Constraint)),
        // The control API rejects invalid constraints. A stored one never means "any node".
        (vec!["node.labels.zone=a"], Err(Filter::Constraint)),
        (vec!["node.labels.zone==a", "node.labels.zone~=a"], Err(Filter::Constraint)),
    ] {
        let spec = spec_with(|spec| {
            spec.placement.constraints = constraints.iter().map(|&text| text.into()).collect();
        });
        assert_eq!(check(&spec, &node, &[]), expected, "{constraints:?}");
    }
}

#[test]
fn any_platform_must_match() {
    for (platforms, expected) in [
        (vec![], Ok(())),
        (vec![("linux", "amd64")], Ok(())),
        (vec![("linux", "x86_64")], Ok(())),
        // An empty part matches everything.
        (vec![("linux", "")], Ok(())),
        (vec![("", "amd64")], Ok(())),
        (vec![("", "")], Ok(())),
        (vec![("linux", "arm64")], Err(Filter::Platform)),
        (vec![("windows", "amd64")], Err(Filter::Platform)),
        (vec![("linux", "arm64"), ("linux", "amd64")], Ok(())),
    ] {
        let spec = spec_with(|spec| {
            spec.placement.platforms =
                platforms.iter().map(|&(os, arch)| Platform::new(os, arch)).collect();
        });
        assert_eq!(check(&spec, &node(1), &[]), expected, "{platforms:?}");
        let without_description = Node { description: None, ..node(1) };
        let expected = if platforms.is_empty() { Ok(()) } else { Err(Filter::Platform) };
        assert_eq!(check(&spec, &without_description, &[]), expected, "{platforms:?}");
    }
}

#[test]
fn active_tasks_count_towards_max_replicas() {
    use TaskState::{Complete, Failed, Running, Shutdown};
    let max_two = Arc::new(spec_with(|spec| spec.placement.max_replicas = 2));
    let running = |number, service| placed(number, service, &max_two, 1, Running);
    let stopping = Task { desired_state: Shutdown, ..running(2, SERVICE) };
    for (tasks, expected) in [
        (vec![running(1, SERVICE)], Ok(())),
        (vec![running(1, SERVICE), running(2, SERVICE)], Err(Filter::MaxReplicas)),
        (vec![running(1, SERVICE), running(2, OTHER_SERVICE)], Ok(())),
        (vec![running(1, SERVICE), stopping], Ok(())),
        (vec![running(1, SERVICE), placed(2, SERVICE, &max_two, 1, Failed)], Ok(())),
        (vec![running(1, SERVICE), placed(2, SERVICE, &max_two, 1, Complete)], Ok(())),
    ] {
        assert_eq!(check(&max_two, &node(1), &tasks), expected, "{tasks:?}");
    }
}

#[test]
fn first_rejecting_filter_is_returned() {
    let mut spec = spec_with(|spec| {
        spec.resources.reservations.nano_cpus = 9 * CPU;
        spec.placement.constraints = vec!["node.labels.zone==a".into()];
        spec.placement.platforms = vec![Platform::new("linux", "arm64")];
        spec.placement.max_replicas = 1;
        spec.container.init = true;
        let mut mount = Mount::default();
        mount.volume.driver_config.name = "cloud".into();
        spec.container.mounts.push(mount);
    });
    let mut ports = vec![PublishedPort {
        published_port: 80,
        mode: types::network::PublishMode::Host,
        ..PublishedPort::default()
    }];
    let spec_of_placed = Arc::new(TaskSpec::default());
    let mut tasks = [placed(1, SERVICE, &spec_of_placed, 1, TaskState::Running)];
    tasks[0].host_ports.clone_from(&ports);
    let mut unsuitable = node(1);
    unsuitable.spec.availability = Availability::Pause;
    unsuitable.description.as_mut().unwrap().volume_drivers = vec!["local".into()];
    spec.resources.limits.pids = 10;
    unsuitable.description.as_mut().unwrap().missing_controllers = vec![CgroupController::Pids];
    unsuitable.description.as_mut().unwrap().disk = DiskState::Full;
    let mut rejected_by = vec![];
    // At first, all 9 filters reject the node. Each round removes the cause of one rejection.
    for _ in 0..9 {
        let filter = check_with_ports(&spec, &ports, &unsuitable, &tasks).unwrap_err();
        rejected_by.push(filter);
        match filter {
            Filter::Ready => unsuitable.spec.availability = Availability::Active,
            Filter::Resource => spec.resources.reservations.nano_cpus = 0,
            Filter::Plugin => spec.container.mounts.clear(),
            Filter::Constraint => spec.placement.constraints.clear(),
            Filter::Platform => spec.placement.platforms.clear(),
            Filter::HostPort => ports.clear(),
            Filter::MaxReplicas => spec.placement.max_replicas = 0,
            Filter::Controller(_) => spec.resources.limits.pids = 0,
            Filter::FullDisk | Filter::ReadOnlyDisk | Filter::UnfitDisk => {
                unsuitable.description.as_mut().unwrap().disk = DiskState::Usable;
            }
        }
    }
    assert!(rejected_by.is_sorted_by(|earlier, later| earlier < later), "{rejected_by:?}");
    assert_eq!(check(&spec, &unsuitable, &tasks), Ok(()));
}

#[test]
fn explanation_is_ordered_by_frequency() {
    use Filter::{Constraint, MaxReplicas, Platform, Ready, Resource};
    let explain = |counts: &[(Filter, usize)]| {
        RejectionCounts { counts: counts.iter().copied().collect() }.explain()
    };
    assert_eq!(explain(&[]), "no suitable node");
    assert_eq!(
        explain(&[(Ready, 1), (Resource, 2)]),
        "no suitable node (insufficient resources on 2 nodes; 1 node not available for new tasks)"
    );
    assert_eq!(
        explain(&[(Ready, 2), (Constraint, 2), (Platform, 1), (MaxReplicas, 3)]),
        "no suitable node (max replicas per node limit exceed; 2 nodes not available for new \
         tasks; scheduling constraints not satisfied on 2 nodes; unsupported platform on 1 node)"
    );
}
