//! Moves from their start to their end, and other rules for volumes that need a stored service.
//! Nodes and tasks are named by their numbers, from 1. `task` takes the numbers of a task and of
//! its service; `placed` also that of a node.

mod applications;
mod deployers;
mod paths;
mod restores;

use std::sync::Arc;

use store::{Action, PlanContext, Planner, State, Transaction};
use types::container_spec::{Mount, MountKind};
use types::id::OsRandom;
use types::node::{Availability, NodeImage, NodeState, NodeVolume};
use types::service::ServiceMode;
use types::task::ContainerStatus;
use types::volume_move::{MovePhase, MoveReport, MoveStep, VolumeMove};
use types::{
    Cluster, Node, NodeId, Service, ServiceId, Task, TaskId, TaskSpec, TaskState, TaskStatus,
    Timestamp, Version,
};
use volumes::{Occasion, Volumes, note_description};

use super::*;
use crate::Scheduler;
use crate::fixture::{node, placed, task};

const NOW_SECS: u64 = 1000;
const AFTER_ALL_TIMEOUTS_SECS: u64 = 100_000;

/// Three nodes. Task 1 runs on the first one with the volumes `db` and `wal`; `other` is unused.
struct World {
    state: State,
}

impl World {
    fn new() -> Self {
        let mut world = Self { state: State::default() };
        let mut service = types::testing::service(1);
        let mount = |name: &str| Mount {
            kind: MountKind::Volume,
            source: name.to_owned(),
            target: format!("/{name}").into(),
            ..Mount::default()
        };
        Arc::make_mut(&mut service.spec.task).container.mounts = vec![mount("db"), mount("wal")];
        let mut running = placed(1, 1, &service.spec.task, 1, TaskState::Running);
        running.status.container_status = Some(ContainerStatus::default());
        let mut actions = vec![Action::Create(types::testing::cluster().into())];
        actions.extend((1..=3).map(|number| Action::Create(node(number).into())));
        actions.extend([Action::Create(service.into()), Action::Create(running.into())]);
        world.apply(actions);
        world.set_volumes(1, &["db", "other", "wal"]);
        world
    }

    fn apply(&mut self, actions: Vec<Action>) {
        let index = self.state.version().index + 1;
        let now = Timestamp::from_secs(NOW_SECS);
        self.state.apply(Version { index }, &Transaction { now, actions }).unwrap();
    }

    fn edit_node(&mut self, node_number: u128, edit: impl FnOnce(&mut Node)) {
        let mut node = Node::clone(self.state.node(NodeId::from_number(node_number)).unwrap());
        edit(&mut node);
        self.apply(vec![Action::Update(node.into())]);
    }

    fn edit_service(&mut self, edit: impl FnOnce(&mut Service)) {
        let mut service = Service::clone(self.state.service(ServiceId::from_number(1)).unwrap());
        edit(&mut service);
        self.apply(vec![Action::Update(service.into())]);
    }

    /// Adds a second service with the same volumes, and returns the spec of its tasks.
    fn add_sharer(&mut self, edit: impl FnOnce(&mut TaskSpec)) -> Arc<TaskSpec> {
        let mut spec = self.state.service(ServiceId::from_number(1)).unwrap().spec.task.clone();
        edit(Arc::make_mut(&mut spec));
        let mut service = types::testing::service_on(2, &[], &[]);
        service.spec.task = spec.clone();
        self.apply(vec![Action::Create(service.into())]);
        spec
    }

    fn set_volumes(&mut self, node_number: u128, names: &[&str]) {
        let volume = |name: &&str| NodeVolume { name: (*name).to_owned(), ..NodeVolume::default() };
        self.edit_node(node_number, |node| {
            node.description.as_mut().unwrap().volumes = names.iter().map(volume).collect();
        });
    }

    /// Gives the image `db:1` to the service and to a node.
    fn add_image(&mut self, node_number: u128) {
        self.edit_service(|service| {
            Arc::make_mut(&mut service.spec.task).container.image = "db:1".into();
        });
        self.edit_node(node_number, |node| {
            node.description.as_mut().unwrap().images = vec![NodeImage {
                names: vec!["docker.io/library/db:1".to_owned()],
                digests: vec![format!("sha256:{}", "a".repeat(64))],
                ..NodeImage::default()
            }];
        });
    }

    /// Starts a move of `db`. The number of the target node also serves as the ID of the move.
    fn start_move_to(&mut self, target: u8) -> Result<(), String> {
        let to = Some(NodeId::from_number(target.into()));
        let request = MoveRequest { volume: "db", from: None, to };
        let now = Timestamp::from_secs(NOW_SECS);
        let planned = plan_move(&self.state, request, target.into(), now)?;
        let mut cluster = Cluster::clone(self.state.cluster().unwrap());
        if !cluster.volume_moves.contains(&planned) {
            cluster.volume_moves.push(planned);
        }
        self.apply(vec![Action::Update(cluster.into())]);
        Ok(())
    }

    /// Cancels the move through `wal`, which has joined it although only `db` was requested.
    fn cancel(&mut self) -> Result<(), String> {
        let request = MoveRequest { volume: "wal", from: None, to: None };
        let mut cluster = Cluster::clone(self.state.cluster().unwrap());
        cancel_move(&mut cluster.volume_moves, request, Timestamp::from_secs(NOW_SECS))?;
        self.apply(vec![Action::Update(cluster.into())]);
        Ok(())
    }

    /// Lets a node report a step of the latest move, and plans.
    fn report(&mut self, node_number: u128, step: MoveStep) {
        let id = self.latest_move().id;
        self.edit_node(node_number, |node| {
            let report = MoveReport { id, step, ..MoveReport::default() };
            node.description.as_mut().unwrap().volume_moves = vec![report];
        });
        self.plan_at(NOW_SECS);
    }

    /// Ends task 1, creates its successor, and plans.
    fn replace_task(&mut self) {
        let old = self.task(1).clone();
        let successor = Task { slot: 1, ..task(2, 1, &old.spec) };
        let status = TaskStatus { state: TaskState::Shutdown, ..old.status.clone() };
        self.apply(vec![
            Action::TaskDesired { task: old.id, desired: TaskState::Shutdown },
            Action::TaskStatus { task: old.id, status },
            Action::Create(successor.into()),
        ]);
        self.plan_at(NOW_SECS);
    }

    /// Runs a new `VolumeMover` and a new `Scheduler` once at second `secs`, as a new leader does.
    fn plan_at(&mut self, secs: u64) {
        let planners: [Box<dyn Planner>; 2] =
            [Box::new(VolumeMover::default()), Box::new(Scheduler::default())];
        for mut planner in planners {
            planner.resync(&self.state);
            let now = Timestamp::from_secs(secs);
            let mut context = PlanContext { state: &self.state, now, ids: &mut OsRandom };
            let actions = planner.plan(&mut context).transactions.concat();
            self.apply(actions);
        }
    }

    fn latest_move(&self) -> &VolumeMove {
        self.state.volume_moves().last().unwrap()
    }

    fn task(&self, number: u128) -> &Task {
        self.state.task(TaskId::from_number(number)).unwrap()
    }

    fn remove_task(&mut self, number: u128) {
        let id = store::ObjectId::Task(TaskId::from_number(number));
        self.apply(vec![Action::Remove { id, version: None }]);
    }

    fn successor_node(&self) -> Option<NodeId> {
        self.task(2).node_id
    }

    /// Starts a move to node 2, and stops the task. The source locks the volumes for the last copy,
    /// and no longer lists them.
    fn stopped() -> Self {
        let mut world = Self::new();
        world.start_move_to(2).unwrap();
        world.report(2, MoveStep::CaughtUp);
        world.set_volumes(1, &["other"]);
        world.replace_task();
        world
    }
}

#[test]
fn fenced_volume_is_only_missing_if_no_known_move_explains_it() {
    // The case, the state of the managers, the step that the source reports, and what is missing.
    type Case = (&'static str, fn() -> World, Option<MoveStep>, &'static [&'static str]);
    let cases: [Case; 4] = [
        ("restart", World::stopped, Some(MoveStep::Copying), &[]),
        ("empty disk", World::stopped, None, &["db", "wal"]),
        ("no fence is left", World::stopped, Some(MoveStep::Finished), &["db", "wal"]),
        ("managers from a backup", World::new, Some(MoveStep::Copying), &["db", "wal"]),
    ];
    for (case, world, step, expected) in cases {
        let state = world().state;
        let source = state.node(NodeId::from_number(1)).unwrap();
        let mut returned = source.description.clone().unwrap();
        returned.volumes.retain(|volume| volume.name == "other");
        let report = step.map(|step| MoveReport { id: 2, step, ..MoveReport::default() });
        returned.volume_moves = report.into_iter().collect();
        note_description(&state, source, &mut returned, Occasion::Registration);
        assert_eq!(returned.missing_volumes, expected, "{case}");
    }
}

#[test]
fn move_is_refused_if_a_task_could_not_follow() {
    type Edit = fn(&mut World);
    let refusals: &[(Edit, &str)] = &[
        (|world| world.edit_node(1, |node| node.status.state = NodeState::Down), "node n1 is down"),
        (
            |world| world.edit_node(2, |node| node.spec.availability = Availability::Drain),
            "is drain",
        ),
        (|world| world.set_volumes(2, &["wal"]), "already has a volume wal"),
        (
            |world| world.edit_service(|service| service.spec.mode = ServiceMode::Global {}),
            "is global",
        ),
        (
            |world| {
                world.edit_service(|service| {
                    Arc::make_mut(&mut service.spec.task).placement.constraints =
                        vec!["node.hostname==n1".into()];
                });
            },
            "cannot run on node n2",
        ),
        (|world| world.start_move_to(3).unwrap(), "to node n3 has not ended"),
    ];
    for &(edit, expected) in refusals {
        let mut world = World::new();
        edit(&mut world);
        let error = world.start_move_to(2).unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn removed_constraint_does_not_prevent_a_move() {
    let mut world = World::new();
    // Task 1 is replaced by one from another version of the service, which was pinned to node 1.
    let mut pinned = world.task(1).clone();
    world.remove_task(1);
    Arc::make_mut(&mut pinned.spec).placement.constraints = vec!["node.hostname==n1".into()];
    let other_version = Version { index: 999 };
    pinned.spec_version = other_version;
    world.apply(vec![Action::Create(pinned.into())]);
    world.start_move_to(2).unwrap();
}

#[test]
fn volume_follows_an_update_that_waits_for_it() {
    use types::update::{UpdateState, UpdateStatus};
    let mut world = World::new();
    let mut pinned = world.task(1).clone();
    world.remove_task(1);
    Arc::make_mut(&mut pinned.spec).placement.constraints = vec!["node.hostname==n1".into()];
    pinned.spec_version = Version { index: 999 };
    world.apply(vec![Action::Create(pinned.into())]);
    world.edit_service(|service| {
        Arc::make_mut(&mut service.spec.task).placement.constraints =
            vec!["node.hostname==n2".into()];
        service.update_status =
            Some(UpdateStatus::begin(UpdateState::Updating, Default::default()));
    });
    world.start_move_to(2).unwrap();
}

#[test]
fn volumes_of_one_task_move_together() {
    let mut world = World::new();
    world.start_move_to(2).unwrap();
    world.start_move_to(2).unwrap();
    assert_eq!(world.state.volume_moves().len(), 1, "a repeated request adds no move");
    assert_eq!(Vec::from_iter(&world.latest_move().volumes), ["db", "wal"]);
}

#[test]
fn copy_is_valid_only_when_it_is_verified_and_the_task_has_ended() {
    let mut world = World::new();
    world.start_move_to(2).unwrap();
    world.report(2, MoveStep::Copying);
    assert_eq!(world.latest_move().phase, MovePhase::Copying);
    world.report(2, MoveStep::CaughtUp);
    assert!(world.latest_move().evicts(TaskId::from_number(1)));
    world.report(2, MoveStep::Verified);
    assert_eq!(world.latest_move().phase, MovePhase::Stopping, "the task still runs");

    let mut world = World::stopped();
    assert_eq!((world.latest_move().phase, world.successor_node()), (MovePhase::Stopping, None));
    world.report(2, MoveStep::Verified);
    assert_eq!(world.successor_node(), Some(NodeId::from_number(2)));
}

#[test]
fn task_returns_to_the_source_of_a_canceled_move() {
    let failures: &[fn(&mut World)] = &[
        |world| world.cancel().unwrap(),
        |world| world.report(2, MoveStep::Failed),
        |world| world.edit_node(2, |node| node.status.state = NodeState::Down),
        |world| world.edit_node(2, |node| node.spec.availability = Availability::Drain),
    ];
    for fail in failures {
        let mut world = World::stopped();
        fail(&mut world);
        world.plan_at(NOW_SECS);
        // A late report changes nothing.
        world.report(2, MoveStep::Verified);
        assert_eq!(world.latest_move().phase, MovePhase::Canceled);
        assert_eq!(world.successor_node(), Some(NodeId::from_number(1)));
    }
}

#[test]
fn source_with_an_old_copy_never_gets_the_task() {
    let mut world = World::stopped();
    // The source is down during the switch, and returns with its copy while the target is down.
    world.set_volumes(1, &["db", "wal"]);
    world.edit_node(1, |node| node.status.state = NodeState::Down);
    world.report(2, MoveStep::Verified);
    world.edit_node(1, |node| node.status.state = NodeState::Ready);
    world.edit_node(2, |node| node.status.state = NodeState::Down);
    world.plan_at(AFTER_ALL_TIMEOUTS_SECS);
    let next = Task { slot: 1, ..task(3, 1, &world.task(1).spec) };
    world.apply(vec![Action::Create(next.into())]);
    world.plan_at(AFTER_ALL_TIMEOUTS_SECS);
    let waiting = &world.task(3).status.err;
    assert_eq!(waiting, "waiting for volumes db, wal on node n2, which is down");
    let source = world.state.node(NodeId::from_number(1)).unwrap();
    assert!(Volumes::new(&world.state).needed_on(source).is_empty());
}

#[test]
fn move_is_stored_as_long_as_tasks_follow_it() {
    let mut world = World::stopped();
    let finish_move = |world: &mut World, from: u128, to: u128| {
        world.report(to, MoveStep::Verified);
        world.set_volumes(from, &[]);
        world.set_volumes(to, &["db", "wal"]);
        world.report(from, MoveStep::Finished);
        world.report(to, MoveStep::Finished);
    };
    // The volumes move from node 1 to node 2, and then to node 3. Only task 1 stays stored.
    finish_move(&mut world, 1, 2);
    world.start_move_to(3).unwrap();
    world.report(3, MoveStep::CaughtUp);
    world.remove_task(2);
    finish_move(&mut world, 2, 3);
    world.plan_at(AFTER_ALL_TIMEOUTS_SECS);
    let holder = Volumes::new(&world.state).holder(world.task(1).backup_subject(), "db");
    assert_eq!(holder, Some(NodeId::from_number(3)));
    world.remove_task(1);
    world.plan_at(AFTER_ALL_TIMEOUTS_SECS);
    assert!(world.state.volume_moves().is_empty());
}

#[test]
fn task_runs_until_the_target_has_its_image() {
    for (has_arrived, expected) in [(true, MovePhase::Stopping), (false, MovePhase::Canceled)] {
        let mut world = World::new();
        world.add_image(1);
        world.start_move_to(2).unwrap();
        world.report(2, MoveStep::CaughtUp);
        assert_eq!(world.latest_move().phase, MovePhase::Copying);
        if has_arrived {
            world.add_image(2);
        }
        // By now, the move has waited longer than the 15 minutes that it may wait for an image.
        world.plan_at(NOW_SECS + 1000);
        assert_eq!(world.latest_move().phase, expected);
    }
}

#[test]
fn switched_move_cannot_be_canceled() {
    let mut world = World::stopped();
    world.report(2, MoveStep::Verified);
    let error = world.cancel().unwrap_err();
    assert!(error.contains("has already switched"), "{error}");
}

#[test]
fn partial_copy_on_a_downgraded_target_is_no_volume() {
    let mut world = World::new();
    world.start_move_to(2).unwrap();
    world.report(2, MoveStep::Failed);
    // The partial copy is not needed, even if the node lists it as a volume.
    world.set_volumes(2, &["db"]);
    let target = world.state.node(NodeId::from_number(2)).unwrap();
    assert!(Volumes::new(&world.state).needed_on(target).is_empty());
}

#[test]
fn old_copy_gets_no_task_after_an_import_has_replaced_it() {
    let mut world = World::new();
    world.edit_node(1, |node| node.status.state = NodeState::Down);
    world.replace_task();
    world.set_volumes(3, &["db", "wal"]);
    world.edit_node(3, |node| {
        for volume in &mut node.description.as_mut().unwrap().volumes {
            volume.imported_at = Timestamp::from_secs(NOW_SECS + 1);
        }
    });
    // The first plan assigns the task, the second records the move, and the third must add none.
    for _ in 0..3 {
        world.plan_at(NOW_SECS + 2);
    }
    assert_eq!(world.successor_node(), Some(NodeId::from_number(3)));
    assert_eq!(world.state.volume_moves().len(), 1);
    assert_eq!(Vec::from_iter(&world.latest_move().volumes), ["db", "wal"]);

    // The service is created again, and the old node returns, still listing its old volumes.
    world.edit_node(1, |node| node.status.state = NodeState::Ready);
    let spec = Arc::clone(&world.task(2).spec);
    world.apply(vec![Action::Create(task(3, 2, &spec).into())]);
    world.plan_at(NOW_SECS + 4000); // Later than the end of the time for reading the result.
    assert_eq!(world.task(3).node_id, Some(NodeId::from_number(3)));
}

#[test]
fn move_is_refused_while_a_job_runs_that_must_not_restart() {
    let mut world = World::new();
    let mut job_task = world.task(1).clone();
    job_task.job_iteration = Some(types::service::JobIteration::default());
    Arc::make_mut(&mut job_task.spec).restart_policy.condition =
        types::task::RestartCondition::None;
    world.apply(vec![Action::Update(job_task.into())]);
    let error = world.start_move_to(2).unwrap_err();
    assert!(error.contains("must not restart"), "{error}");
}

#[test]
fn rollback_needs_a_node_with_the_volume() {
    let mut world = World::new();
    let obstacle = |world: &World, constraint: &str| {
        let service = world.state.service(ServiceId::from_number(1)).unwrap();
        let mut earlier = service.spec.clone();
        let task = Arc::make_mut(&mut earlier.task);
        task.container.image = "db:0".into();
        task.placement.constraints = vec![constraint.into()];
        crate::rollback_obstacle(&world.state, service, &earlier)
    };
    assert_eq!(obstacle(&world, "node.hostname==n1"), None);
    let reason = obstacle(&world, "node.hostname==n2").unwrap();
    assert!(reason.contains("db"), "{reason}");

    // A task whose node is down has nothing to lose, so it may wait for that node.
    world.edit_node(1, |node| node.status.state = NodeState::Down);
    assert_eq!(obstacle(&world, "node.hostname==n1"), None);
}

#[test]
fn task_waits_for_a_volume_that_a_removed_service_still_uses() {
    let mut world = World::new();
    let old = world.task(1).clone();
    // The user has replaced the service by one with another name and the same volumes.
    let mut renamed = types::testing::service(2);
    renamed.spec.name = "renamed".into();
    renamed.spec.task = old.spec.clone();
    world.apply(vec![
        Action::TaskDesired { task: old.id, desired: TaskState::Remove },
        Action::Create(renamed.into()),
        Action::Create(task(2, 2, &old.spec).into()),
    ]);
    world.plan_at(NOW_SECS);
    assert_eq!(world.successor_node(), None);

    let status = TaskStatus { state: TaskState::Shutdown, ..old.status.clone() };
    world.apply(vec![Action::TaskStatus { task: old.id, status }]);
    world.plan_at(NOW_SECS);
    assert_eq!(world.successor_node(), old.node_id);
}

#[test]
fn target_without_room_for_all_services_causes_a_warning() {
    let mut world = World::new();
    let reserve = |spec: &mut TaskSpec| spec.resources.reservations.nano_cpus = 3_000_000_000;
    world.remove_task(1);
    world.edit_service(|service| reserve(Arc::make_mut(&mut service.spec.task)));
    world.add_sharer(reserve);
    world.start_move_to(2).unwrap();
    let warning = crate::move_warning(&world.state, 2).unwrap();
    assert!(warning.contains("insufficient resources for all services"), "{warning}");
}

#[test]
fn slot_remembers_a_volume_that_existed_before_its_task() {
    let mut world = World::new();
    world.plan_at(NOW_SECS);
    let next = Task { slot: 1, ..task(2, 1, &world.task(1).spec) };
    world.remove_task(1);
    world.set_volumes(2, &["db", "wal"]);
    let placement = Volumes::new(&world.state).placement(&next).unwrap();
    assert_eq!(placement.nodes, [NodeId::from_number(1)].into());
}
