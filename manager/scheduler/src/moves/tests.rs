//! Moves from their start to their end, together with the scheduler. Nodes and tasks are named by
//! their numbers, from 1. `task` takes the numbers of a task and of its service; `placed` also that
//! of a node.

use std::sync::Arc;

use store::{Action, PlanContext, Planner, State, Transaction};
use types::container_spec::{Mount, MountKind};
use types::feature_level::VOLUME_MOVE_LEVEL;
use types::id::OsRandom;
use types::node::{Availability, NodeImage, NodeState, NodeVolume};
use types::service::ServiceMode;
use types::task::ContainerStatus;
use types::volume_move::{MovePhase, MoveReport, MoveStep, VolumeMove};
use types::{
    Cluster, Node, NodeId, Service, ServiceId, Task, TaskId, TaskState, Timestamp, Version,
};

use super::*;
use crate::fixture::{node, placed, task};
use crate::holders::current_node;
use crate::{Scheduler, needed_volumes};

const NOW_SECS: u64 = 1000;
const AFTER_ALL_TIMEOUTS_SECS: u64 = 100_000;

/// Three nodes. Task 1 runs on the first one with the volumes `db` and `wal`.
struct Bench {
    state: State,
}

impl Bench {
    fn new() -> Self {
        let mut bench = Self { state: State::default() };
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
        bench.apply(actions);
        bench.set_volumes(1, &["db", "other", "wal"]);
        bench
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

    /// Starts a move of `db` whose ID is the number of its target.
    fn start_move_to(&mut self, to: u8) -> Result<(), String> {
        let request =
            MoveRequest { volume: "db", from: None, to: Some(NodeId::from_number(to.into())) };
        let planned = plan_move(&self.state, request, to.into(), Timestamp::from_secs(NOW_SECS))?;
        let mut cluster = Cluster::clone(self.state.cluster().unwrap());
        if !cluster.volume_moves.contains(&planned) {
            cluster.volume_moves.push(planned);
        }
        self.apply(vec![Action::Update(cluster.into())]);
        Ok(())
    }

    fn cancel(&mut self) -> Result<(), String> {
        let request = MoveRequest { volume: "wal", from: None, to: None };
        let mut cluster = Cluster::clone(self.state.cluster().unwrap());
        cancel_move(&mut cluster.volume_moves, request, Timestamp::from_secs(NOW_SECS))?;
        self.apply(vec![Action::Update(cluster.into())]);
        Ok(())
    }

    /// Lets a node report a step of the latest move.
    fn report(&mut self, node_number: u128, step: MoveStep) {
        let id = self.latest_move().id;
        self.edit_node(node_number, |node| {
            let report = MoveReport { id, step, ..MoveReport::default() };
            node.description.as_mut().unwrap().volume_moves = vec![report];
        });
        self.plan_at(NOW_SECS);
    }

    /// Ends task 1, and creates its successor.
    fn replace_task(&mut self) {
        let old = self.task(1).clone();
        let successor = Task { slot: 1, ..task(2, 1, &old.spec) };
        let mut status = old.status.clone();
        status.state = TaskState::Shutdown;
        let task = old.id;
        let desired = TaskState::Shutdown;
        self.apply(vec![
            Action::TaskDesired { task, desired },
            Action::TaskStatus { task, status },
            Action::Create(successor.into()),
        ]);
        self.plan_at(NOW_SECS);
    }

    /// Runs a new mover and a new scheduler once at second `secs`, as a new leader does.
    fn plan_at(&mut self, secs: u64) {
        let planners: [Box<dyn Planner>; 2] =
            [Box::new(VolumeMover::default()), Box::new(Scheduler::default())];
        for mut planner in planners {
            planner.resync(&self.state);
            let mut context = PlanContext {
                state: &self.state,
                now: Timestamp::from_secs(secs),
                ids: &mut OsRandom,
            };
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

    fn successor_node(&self) -> Option<NodeId> {
        self.task(2).node_id
    }

    /// Starts a move to node 2, and stops the task. The source no longer lists its locked volumes.
    fn stopped() -> Self {
        let mut bench = Self::new();
        bench.start_move_to(2).unwrap();
        bench.report(2, MoveStep::CaughtUp);
        bench.set_volumes(1, &["other"]);
        bench.replace_task();
        bench
    }
}

#[test]
fn move_is_refused_if_a_task_could_not_follow() {
    type Edit = fn(&mut Bench);
    let table: [(Edit, &str); 7] = [
        (|bench| bench.edit_node(1, |node| node.status.state = NodeState::Down), "node n1 is down"),
        (
            |bench| bench.edit_node(2, |node| node.spec.availability = Availability::Drain),
            "is drain",
        ),
        (
            |bench| {
                bench.edit_node(2, |node| {
                    node.description.as_mut().unwrap().feature_level = VOLUME_MOVE_LEVEL - 1
                })
            },
            "newer version",
        ),
        (|bench| bench.set_volumes(2, &["wal"]), "already has a volume wal"),
        (
            |bench| bench.edit_service(|service| service.spec.mode = ServiceMode::Global {}),
            "is global",
        ),
        (
            |bench| {
                bench.edit_service(|service| {
                    Arc::make_mut(&mut service.spec.task).placement.constraints =
                        vec!["node.hostname==n1".into()];
                });
            },
            "cannot run on node n2",
        ),
        (|bench| bench.start_move_to(3).unwrap(), "to node n3 has not ended"),
    ];
    for (edit, expected) in table {
        let mut bench = Bench::new();
        edit(&mut bench);
        let error = bench.start_move_to(2).unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

#[test]
fn removed_constraint_does_not_prevent_a_move() {
    let mut bench = Bench::new();
    // Task 1 is replaced by one from another version of the service, which was pinned to node 1.
    let mut pinned = bench.task(1).clone();
    let id = store::ObjectId::Task(pinned.id);
    bench.apply(vec![Action::Remove { id, version: None }]);
    Arc::make_mut(&mut pinned.spec).placement.constraints = vec!["node.hostname==n1".into()];
    pinned.spec_version = Version { index: 999 };
    bench.apply(vec![Action::Create(pinned.into())]);
    bench.start_move_to(2).unwrap();
}

#[test]
fn volumes_of_one_task_move_together() {
    let mut bench = Bench::new();
    bench.start_move_to(2).unwrap();
    bench.start_move_to(2).unwrap();
    assert_eq!(bench.state.volume_moves().len(), 1, "a repeated request adds no move");
    assert_eq!(Vec::from_iter(&bench.latest_move().volumes), ["db", "wal"]);
}

#[test]
fn copy_is_valid_only_when_it_is_verified_and_the_task_has_ended() {
    let mut bench = Bench::new();
    bench.start_move_to(2).unwrap();
    bench.report(2, MoveStep::Copying);
    assert_eq!(bench.latest_move().phase, MovePhase::Copying);
    bench.report(2, MoveStep::CaughtUp);
    assert!(bench.latest_move().evicts(TaskId::from_number(1)));
    bench.report(2, MoveStep::Verified);
    assert_eq!(bench.latest_move().phase, MovePhase::Stopping, "the task still runs");

    let mut bench = Bench::stopped();
    assert_eq!((bench.latest_move().phase, bench.successor_node()), (MovePhase::Stopping, None));
    bench.report(2, MoveStep::Verified);
    assert_eq!(bench.successor_node(), Some(NodeId::from_number(2)));
}

#[test]
fn task_returns_to_the_source_of_a_canceled_move() {
    let failures: [fn(&mut Bench); 4] = [
        |bench| bench.cancel().unwrap(),
        |bench| bench.report(2, MoveStep::Failed),
        |bench| bench.edit_node(2, |node| node.status.state = NodeState::Down),
        |bench| bench.edit_node(2, |node| node.spec.availability = Availability::Drain),
    ];
    for fail in failures {
        let mut bench = Bench::stopped();
        fail(&mut bench);
        bench.plan_at(NOW_SECS);
        // A late report changes nothing.
        bench.report(2, MoveStep::Verified);
        assert_eq!(bench.latest_move().phase, MovePhase::Canceled);
        assert_eq!(bench.successor_node(), Some(NodeId::from_number(1)));
    }
}

#[test]
fn source_with_an_old_copy_never_gets_the_task() {
    let mut bench = Bench::stopped();
    // The source is down during the switch, and returns with its copy while the target is down.
    bench.set_volumes(1, &["db", "wal"]);
    bench.edit_node(1, |node| node.status.state = NodeState::Down);
    bench.report(2, MoveStep::Verified);
    bench.edit_node(1, |node| node.status.state = NodeState::Ready);
    bench.edit_node(2, |node| node.status.state = NodeState::Down);
    bench.plan_at(AFTER_ALL_TIMEOUTS_SECS);
    let next = Task { slot: 1, ..task(3, 1, &bench.task(1).spec) };
    bench.apply(vec![Action::Create(next.into())]);
    bench.plan_at(AFTER_ALL_TIMEOUTS_SECS);
    let waiting = &bench.task(3).status.err;
    assert_eq!(waiting, "waiting for volumes db, wal on node n2, which is down");
    let source = bench.state.node(NodeId::from_number(1)).unwrap();
    assert!(needed_volumes(&bench.state, source).is_empty());
}

#[test]
fn move_is_stored_as_long_as_tasks_follow_it() {
    let mut bench = Bench::stopped();
    // The volumes move from node 1 to node 2, and then to node 3. Only task 1 stays stored.
    for (from, to) in [(1, 2), (2, 3)] {
        if to == 3 {
            bench.start_move_to(3).unwrap();
            bench.report(3, MoveStep::CaughtUp);
            let successor = store::ObjectId::Task(TaskId::from_number(2));
            bench.apply(vec![Action::Remove { id: successor, version: None }]);
        }
        bench.report(to, MoveStep::Verified);
        bench.set_volumes(from, &[]);
        bench.set_volumes(to, &["db", "wal"]);
        bench.report(from, MoveStep::Finished);
        bench.report(to, MoveStep::Finished);
    }
    bench.plan_at(AFTER_ALL_TIMEOUTS_SECS);
    let oldest_task = bench.task(1);
    assert_eq!(current_node(&bench.state, oldest_task, "db"), Some(NodeId::from_number(3)));
    let id = store::ObjectId::Task(oldest_task.id);
    bench.apply(vec![Action::Remove { id, version: None }]);
    bench.plan_at(AFTER_ALL_TIMEOUTS_SECS);
    assert!(bench.state.volume_moves().is_empty());
}

#[test]
fn task_runs_until_the_target_has_its_image() {
    for (has_arrived, expected) in [(true, MovePhase::Stopping), (false, MovePhase::Canceled)] {
        let mut bench = Bench::new();
        bench.add_image(1);
        bench.start_move_to(2).unwrap();
        bench.report(2, MoveStep::CaughtUp);
        assert_eq!(bench.latest_move().phase, MovePhase::Copying);
        if has_arrived {
            bench.add_image(2);
        }
        // By now, the move has waited longer for the image than it may.
        bench.plan_at(NOW_SECS + 1000);
        assert_eq!(bench.latest_move().phase, expected);
    }
}

#[test]
fn switched_move_cannot_be_canceled() {
    let mut bench = Bench::stopped();
    bench.report(2, MoveStep::Verified);
    let error = bench.cancel().unwrap_err();
    assert!(error.contains("has already switched"), "{error}");
}

#[test]
fn partial_copy_on_a_downgraded_target_is_no_volume() {
    let mut bench = Bench::new();
    bench.start_move_to(2).unwrap();
    bench.report(2, MoveStep::Failed);
    // An older daemon lists the partial copy as a volume.
    bench.set_volumes(2, &["db"]);
    let target = bench.state.node(NodeId::from_number(2)).unwrap();
    assert!(needed_volumes(&bench.state, target).is_empty());
}

#[test]
fn old_copy_gets_no_task_after_an_import_has_replaced_it() {
    let mut bench = Bench::new();
    bench.edit_node(1, |node| node.status.state = NodeState::Down);
    bench.replace_task();
    bench.set_volumes(3, &["db", "wal"]);
    bench.edit_node(3, |node| {
        for volume in &mut node.description.as_mut().unwrap().volumes {
            volume.imported_at = Timestamp::from_secs(NOW_SECS + 1);
        }
    });
    // The first plan assigns the task, the second records the move, and the third must add none.
    (0..3).for_each(|_| bench.plan_at(NOW_SECS + 2));
    assert_eq!(bench.successor_node(), Some(NodeId::from_number(3)));
    assert_eq!(bench.state.volume_moves().len(), 1);
    assert_eq!(Vec::from_iter(&bench.latest_move().volumes), ["db", "wal"]);

    // The service is created again, and the old node returns with its description.
    bench.edit_node(1, |node| node.status.state = NodeState::Ready);
    let spec = Arc::clone(&bench.task(2).spec);
    bench.apply(vec![Action::Create(task(3, 2, &spec).into())]);
    bench.plan_at(NOW_SECS + 4000);
    let recreated = bench.task(3);
    assert_eq!(recreated.node_id, Some(NodeId::from_number(3)));
}

#[test]
fn move_is_refused_while_a_job_runs_that_must_not_restart() {
    let mut bench = Bench::new();
    let mut run = bench.task(1).clone();
    run.job_iteration = Some(types::service::JobIteration::default());
    Arc::make_mut(&mut run.spec).restart_policy.condition = types::task::RestartCondition::None;
    bench.apply(vec![Action::Update(run.into())]);
    let error = bench.start_move_to(2).unwrap_err();
    assert!(error.contains("must not restart"), "{error}");
}

#[test]
fn rollback_needs_a_node_with_the_volume() {
    let mut bench = Bench::new();
    let obstacle = |bench: &Bench, constraint: &str| {
        let service = bench.state.service(ServiceId::from_number(1)).unwrap();
        let mut earlier = service.spec.clone();
        let task = Arc::make_mut(&mut earlier.task);
        task.container.image = "db:0".into();
        task.placement.constraints = vec![constraint.into()];
        crate::rollback_obstacle(&bench.state, service, &earlier)
    };
    assert_eq!(obstacle(&bench, "node.hostname==n1"), None);
    let reason = obstacle(&bench, "node.hostname==n2").unwrap();
    assert!(reason.contains("db"), "{reason}");

    // A task that is down has nothing to lose, so it may wait for its node.
    bench.edit_node(1, |node| node.status.state = NodeState::Down);
    assert_eq!(obstacle(&bench, "node.hostname==n1"), None);
}

#[test]
fn task_waits_until_that_of_a_removed_service_has_left_its_volume() {
    let mut bench = Bench::new();
    let old = bench.task(1).clone();
    let mut renamed = types::testing::service(2);
    renamed.spec.name = "renamed".into();
    renamed.spec.task = old.spec.clone();
    let id = old.id;
    let desired = TaskState::Remove;
    bench.apply(vec![
        Action::TaskDesired { task: id, desired },
        Action::Create(renamed.into()),
        Action::Create(task(2, 2, &old.spec).into()),
    ]);
    bench.plan_at(NOW_SECS);
    assert_eq!(bench.successor_node(), None);

    let mut status = old.status;
    status.state = TaskState::Shutdown;
    bench.apply(vec![Action::TaskStatus { task: id, status }]);
    bench.plan_at(NOW_SECS);
    assert_eq!(bench.successor_node(), old.node_id);
}
