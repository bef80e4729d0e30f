//! Tests why the tasks of a service `web` wait for its dependency `db`.

use types::dependency::Dependency;
use types::service::JobIteration;
use types::stack::Rules;
use types::task::ContainerStatus;
use types::update::UpdateStatus;
use types::{ServiceId, ServiceSpec, TaskId, TaskSpec, TaskStatus, Timestamp, Version};

use super::*;
use crate::{Action, Object, Transaction};

use DependencyCondition::{Completed, Healthy, Started};
use TaskState::{Complete, Failed, Running, Starting};

// Two arbitrary, distinct IDs.
const DB: ServiceId = ServiceId::MAX;
const WEB: ServiceId = ServiceId::MIN;

/// A task of `db`, with the version at which `db` is created. Its ID is replaced when it is stored.
fn task(slot: u64, state: TaskState) -> Task {
    Task {
        service_id: DB,
        service_name: "db".into(),
        node_id: Some(NodeId::from_number(1)),
        slot,
        status: TaskStatus { state, ..TaskStatus::default() },
        spec_version: Version { index: 1 },
        ..types::testing::task(1)
    }
}

/// The effect of an update of `db` on the tasks of `web`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnUpdate {
    Keep,
    Restart,
}

/// The reason why tasks of `web` wait for `db`, if they do. `edit` changes the service `db`, and
/// `tasks` are its tasks.
fn why_waiting(
    condition: DependencyCondition,
    on_update: OnUpdate,
    edit: impl FnOnce(&mut Service),
    tasks: Vec<Task>,
) -> Option<String> {
    let restart = on_update == OnUpdate::Restart;
    let dependency = Dependency { service: "db".into(), condition, restart, required: true };
    why_waiting_for(dependency, edit, tasks)
}

fn why_waiting_for(
    dependency: Dependency,
    edit: impl FnOnce(&mut Service),
    tasks: Vec<Task>,
) -> Option<String> {
    let spec = |name: &str| ServiceSpec { name: name.into(), ..ServiceSpec::default() };
    let mut db = Service::new(DB, spec("db"));
    edit(&mut db);
    let job_iteration = db.job_iteration();
    let web = Service::new(WEB, ServiceSpec { depends_on: vec![dependency], ..spec("web") });
    let mut state = State::default();
    let mut apply = |object: Object| {
        let index = state.version().index + 1;
        let transaction =
            Transaction { now: Timestamp(index), actions: vec![Action::Create(object)] };
        state.apply(Version { index }, &transaction).unwrap();
    };
    apply(db.into());
    apply(types::testing::node(1).into());
    for (number, task) in tasks.into_iter().enumerate() {
        apply(Object::from(Task {
            id: TaskId::from_number(number as u128 + 1),
            job_iteration,
            ..task
        }));
    }
    state.unmet_dependency(&web)
}

#[test]
fn tasks_wait_for_the_condition() {
    // `db` has two replicas. A task with PID 0 has no running process yet.
    let any_pid = 7;
    let starting = |pid| {
        let mut task = task(1, Starting);
        task.status.container_status = Some(ContainerStatus { pid, ..ContainerStatus::default() });
        task
    };
    let stopping = Task { desired_state: TaskState::Shutdown, ..task(1, Running) };
    for (condition, tasks, expected) in [
        (Started, vec![], Some("waiting for db to start")),
        (Started, vec![starting(0)], Some("waiting for db to start")),
        (Started, vec![starting(any_pid)], None),
        (Started, vec![stopping], Some("waiting for db to start")),
        (Healthy, vec![starting(any_pid)], Some("waiting for db to be healthy")),
        (Healthy, vec![task(1, Failed), task(2, Running)], None),
        (Completed, vec![task(1, Running)], Some("waiting for db to complete")),
        (Completed, vec![task(1, Complete)], Some("waiting for db to complete")),
        (Completed, vec![task(1, Complete), task(2, Failed)], Some("waiting for db to complete")),
        (Completed, vec![task(1, Complete), task(2, Failed), task(2, Complete)], None),
    ] {
        let case = format!("{condition:?} {tasks:?}");
        let two_replicas =
            |db: &mut Service| db.spec.mode = ServiceMode::Replicated { replicas: 2 };
        let actual = why_waiting(condition, OnUpdate::Keep, two_replicas, tasks);
        assert_eq!(actual.as_deref(), expected, "{case}");
    }
    let no_replicas = |db: &mut Service| db.spec.mode = ServiceMode::Replicated { replicas: 0 };
    assert_eq!(why_waiting(Healthy, OnUpdate::Keep, no_replicas, vec![]), None);
}

#[test]
fn global_job_is_complete_only_with_a_completed_task() {
    let job = |db: &mut Service| {
        db.spec.mode = ServiceMode::GlobalJob {};
        let job_iteration = JobIteration { index: 1 };
        db.job_status = Some(types::service::JobStatus { job_iteration, ..Default::default() });
    };
    assert_eq!(why_waiting(Completed, OnUpdate::Keep, job, vec![task(0, Complete)]), None);
    let without_tasks = why_waiting(Completed, OnUpdate::Keep, job, vec![]);
    assert_eq!(without_tasks.unwrap(), "waiting for db to complete");
}

#[test]
fn restarts_wait_for_the_end_of_an_update() {
    let outdated_task = || {
        let mut spec = TaskSpec::default();
        spec.container.image = "old".into();
        Task { spec: Arc::new(spec), spec_version: Version::default(), ..task(1, Running) }
    };
    let paused = |db: &mut Service| {
        db.update_status = Some(UpdateStatus {
            state: UpdateState::Paused,
            started_at: Timestamp(1),
            completed_at: Timestamp(1),
            message: String::new(),
            cause: None,
        });
    };
    let expected = Some("waiting for the update of db".to_owned());
    let unchanged = |_: &mut Service| {};
    assert_eq!(why_waiting(Started, OnUpdate::Restart, unchanged, vec![outdated_task()]), expected);
    assert_eq!(why_waiting(Started, OnUpdate::Keep, unchanged, vec![outdated_task()]), None);
    assert_eq!(why_waiting(Started, OnUpdate::Restart, unchanged, vec![task(1, Running)]), None);
    // A paused update does not end by itself, so it is not awaited.
    assert_eq!(why_waiting(Started, OnUpdate::Restart, paused, vec![outdated_task()]), None);
}

#[test]
fn finished_migration_has_started_under_the_rules_of_compose() {
    for (rules, condition, state, is_met) in [
        (Rules::Compose, RestartCondition::OnFailure, Complete, true),
        (Rules::Compose, RestartCondition::None, Complete, true),
        (Rules::Compose, RestartCondition::OnFailure, Failed, false),
        (Rules::Compose, RestartCondition::Any, Complete, false),
        (Rules::Docker, RestartCondition::OnFailure, Complete, false),
    ] {
        let migration = |db: &mut Service| {
            let spec = Arc::make_mut(&mut db.spec.task);
            spec.compose = (rules == Rules::Compose).then(Default::default);
            spec.restart_policy.condition = condition;
        };
        let reason = why_waiting(Started, OnUpdate::Keep, migration, vec![task(1, state)]);
        assert_eq!(reason.is_none(), is_met, "{rules:?} {condition:?} {state}");
    }
}

#[test]
fn optional_dependency_is_awaited_until_it_fails() {
    let ended = |state| Task { desired_state: TaskState::Shutdown, ..task(1, state) };
    let mut without_node = task(1, TaskState::Pending);
    without_node.status.err = "no suitable node".into();
    for (condition, tasks, waits) in [
        (Healthy, vec![], true),
        (Healthy, vec![task(1, TaskState::Pending)], true),
        (Healthy, vec![task(1, Starting)], true),
        (Healthy, vec![ended(Failed), task(1, Starting)], false),
        (Healthy, vec![ended(Complete), task(1, Starting)], false),
        (Healthy, vec![without_node], false),
        (Started, vec![ended(TaskState::Rejected)], false),
        (Completed, vec![ended(Failed), task(1, Running)], true),
        (Completed, vec![ended(Failed)], false),
    ] {
        for required in [false, true] {
            let dependency =
                Dependency { service: "db".into(), condition, restart: false, required };
            let reason = why_waiting_for(dependency, |_| {}, tasks.clone());
            assert_eq!(reason.is_some(), waits || required, "{condition:?} {required} {tasks:?}");
        }
    }
}
