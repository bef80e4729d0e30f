//! Reasons why the tasks of `web` wait, depending on those of `db`.

use types::dependency::Dependency;
use types::service::JobIteration;
use types::task::ContainerStatus;
use types::update::UpdateStatus;
use types::{ServiceId, ServiceSpec, TaskId, TaskSpec, TaskStatus, Timestamp, Version};

use super::*;
use crate::{Action, Object, Transaction};

use DependencyCondition::{Completed, Healthy, Started};
use TaskState::{Complete, Failed, Running, Starting};

const DB: ServiceId = ServiceId::MAX;

/// A task of `db` with this slot and state.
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
fn reason(
    condition: DependencyCondition,
    on_update: OnUpdate,
    edit: impl FnOnce(&mut Service),
    tasks: Vec<Task>,
) -> Option<String> {
    let spec = |name: &str| ServiceSpec { name: name.into(), ..ServiceSpec::default() };
    let mut db = Service::new(DB, spec("db"));
    edit(&mut db);
    let run = db.job_iteration();
    let restart = on_update == OnUpdate::Restart;
    let dependency = Dependency { service: "db".into(), condition, restart, required: true };
    let web =
        Service::new(ServiceId::MIN, ServiceSpec { depends_on: vec![dependency], ..spec("web") });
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
            job_iteration: run,
            ..task
        }));
    }
    state.unmet_dependency(&web)
}

#[test]
fn tasks_wait_for_the_condition() {
    // `db` has two replicas. A task with PID 0 has no running process yet.
    let starting = |pid| {
        let mut task = task(1, Starting);
        task.status.container_status = Some(ContainerStatus { pid, ..ContainerStatus::default() });
        task
    };
    let stopping = Task { desired_state: TaskState::Shutdown, ..task(1, Running) };
    for (condition, tasks, expected) in [
        (Started, vec![], Some("waiting for db to start")),
        (Started, vec![starting(0)], Some("waiting for db to start")),
        (Started, vec![starting(7)], None),
        (Started, vec![stopping], Some("waiting for db to start")),
        (Healthy, vec![starting(7)], Some("waiting for db to be healthy")),
        (Healthy, vec![task(1, Failed), task(2, Running)], None),
        (Completed, vec![task(1, Running)], Some("waiting for db to complete")),
        (Completed, vec![task(1, Complete)], Some("waiting for db to complete")),
        (Completed, vec![task(1, Complete), task(2, Failed)], Some("waiting for db to complete")),
        (Completed, vec![task(1, Complete), task(2, Failed), task(2, Complete)], None),
    ] {
        let case = format!("{condition:?} {tasks:?}");
        let two_replicas =
            |db: &mut Service| db.spec.mode = ServiceMode::Replicated { replicas: 2 };
        let actual = reason(condition, OnUpdate::Keep, two_replicas, tasks);
        assert_eq!(actual.as_deref(), expected, "{case}");
    }
    let no_replicas = |db: &mut Service| db.spec.mode = ServiceMode::Replicated { replicas: 0 };
    assert_eq!(reason(Healthy, OnUpdate::Keep, no_replicas, vec![]), None);
}

#[test]
fn only_the_current_run_of_a_job_counts() {
    let job = |db: &mut Service| {
        db.spec.mode = ServiceMode::GlobalJob {};
        let job_iteration = JobIteration { index: 1 };
        db.job_status = Some(types::service::JobStatus { job_iteration, ..Default::default() });
    };
    assert_eq!(reason(Completed, OnUpdate::Keep, job, vec![task(0, Complete)]), None);
    let without_tasks = reason(Completed, OnUpdate::Keep, job, vec![]);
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
        });
    };
    let update = Some("waiting for the update of db".to_owned());
    assert_eq!(reason(Started, OnUpdate::Restart, |_| {}, vec![outdated_task()]), update);
    assert_eq!(reason(Started, OnUpdate::Keep, |_| {}, vec![outdated_task()]), None);
    assert_eq!(reason(Started, OnUpdate::Restart, |_| {}, vec![task(1, Running)]), None);
    assert_eq!(reason(Started, OnUpdate::Restart, paused, vec![outdated_task()]), None);
}
