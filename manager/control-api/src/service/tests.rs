//! Tests for the lifecycle of services, their logs and tasks. n1 is the manager, n2 and n3 workers.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use store::{Action, ObjectId};
use types::logs::LogOptions;
use types::node::{Availability, NodeDescription, NodeState, NodeStatus};
use types::service::ServiceMode;
use types::update::{UpdateState, UpdateStatus};
use types::{Service, ServiceSpec, TaskState, TaskStatus};

use super::{ServiceProgress, ServiceWatch};
use crate::testing::{Fixture, node_id, service_named};
use crate::{Error, UpdateService};

fn with_image(spec: &ServiceSpec, image: &str) -> ServiceSpec {
    let mut spec = spec.clone();
    Arc::make_mut(&mut spec.task).container.image = image.into();
    spec
}

fn with_replicas(spec: &ServiceSpec, replicas: u64) -> ServiceSpec {
    ServiceSpec { mode: ServiceMode::Replicated { replicas }, ..spec.clone() }
}

async fn update(fixture: &Fixture, new_spec: ServiceSpec) -> Result<Arc<Service>, Error> {
    let stored = fixture.api.get_service(&new_spec.name).unwrap().service;
    let update = UpdateService::to(stored.id, stored.meta.version, new_spec);
    fixture.api.update_service(update).await.map(|changed| changed.service)
}

async fn rollback(fixture: &Fixture, name: &str) -> Result<Arc<Service>, Error> {
    let stored = fixture.api.get_service(name).unwrap().service;
    let update = UpdateService::rollback(stored.id, stored.meta.version);
    fixture.api.update_service(update).await.map(|changed| changed.service)
}

#[tokio::test]
async fn service_names_are_unique() {
    let fixture = Fixture::single_manager().await;
    fixture.add_service("web").await;
    let error = fixture.api.create_service(service_named("WEB")).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        "name conflicts with an existing object: service WEB already exists"
    );
}

#[tokio::test]
async fn missing_names_are_generated() {
    let fixture = Fixture::single_manager().await;
    // Among this many random names, some are almost certain to conflict.
    let count = 200;
    for _ in 0..count {
        let service = fixture.add_service("").await;
        assert!(service.spec.name.contains('_'), "{}", service.spec.name);
    }
    assert_eq!(fixture.api.list_services(&[]).unwrap().len(), count);
}

#[tokio::test]
async fn invalid_specs_fail_and_unusual_ones_warn() {
    let fixture = Fixture::single_manager().await;
    let error =
        fixture.api.create_service(with_image(&service_named("web"), "Web!")).await.unwrap_err();
    assert!(matches!(error, Error::Invalid(_)), "{error}");
    assert!(fixture.api.list_services(&[]).unwrap().is_empty());
    let mut odd = service_named("web");
    Arc::make_mut(&mut odd.task).placement.constraints = vec!["node.color==red".into()];
    let created = fixture.api.create_service(odd).await.unwrap();
    assert!(created.warnings[0].contains("node.color==red"), "{:?}", created.warnings);
}

#[tokio::test]
async fn name_and_mode_cannot_change() {
    let fixture = Fixture::single_manager().await;
    let web = fixture.add_service("web").await;
    let renamed = ServiceSpec { name: "api".into(), ..web.spec.clone() };
    let global = ServiceSpec { mode: ServiceMode::Global {}, ..web.spec.clone() };
    for (changed, expected) in [
        (renamed, "renaming services is not supported"),
        (global, "service mode change is not allowed"),
    ] {
        let request = UpdateService::to(web.id, web.meta.version, changed);
        let error = fixture.api.update_service(request).await.unwrap_err();
        assert!(matches!(error, Error::Unsupported(_)), "{error}");
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn stale_versions_are_rejected() {
    let fixture = Fixture::single_manager().await;
    let web = fixture.add_service("web").await;
    update(&fixture, with_replicas(&web.spec, 2)).await.unwrap();
    let late = UpdateService::to(web.id, web.meta.version, with_replicas(&web.spec, 3));
    let error = fixture.api.update_service(late).await.unwrap_err();
    assert!(matches!(&error, Error::Stale { object } if object == "service web"), "{error}");
}

#[tokio::test]
async fn rollback_reverts_only_last_update() {
    type Change = fn(&mut ServiceSpec);
    let changes: [(&str, Change); 5] = [
        ("publish", |spec| {
            spec.endpoint.ports.push(types::network::PublishedPort {
                target_port: 80,
                published_port: 8080,
                mode: types::network::PublishMode::Host,
                ..types::network::PublishedPort::default()
            });
        }),
        ("label", |spec| spec.labels = [("owner".into(), "ops".into())].into()),
        ("update-settings", |spec| spec.update_config.parallelism = 7),
        ("scale", |spec| spec.mode = ServiceMode::Replicated { replicas: 4 }),
        ("image", |spec| *spec = with_image(spec, "web:3")),
    ];
    let fixture = Fixture::single_manager().await;
    for (name, change) in changes {
        let v1 = fixture.add_service(name).await;
        let too_early = rollback(&fixture, name).await;
        assert!(matches!(too_early, Err(Error::Precondition(text))
            if text.ends_with("does not have a previous spec")));
        let v2 = update(&fixture, with_image(&v1.spec, "web:2")).await.unwrap();
        assert_eq!(v2.previous_spec.as_ref(), Some(&v1.spec));

        let mut changed = v2.spec.clone();
        change(&mut changed);
        let v3 = update(&fixture, changed).await.unwrap();
        assert_ne!(v3.spec, v2.spec);
        assert_eq!(v3.previous_spec.as_ref(), Some(&v2.spec), "{name}");
        // An update without changes keeps the previous spec.
        let unchanged = update(&fixture, v3.spec.clone()).await.unwrap();
        assert_eq!(unchanged.previous_spec, v3.previous_spec, "{name}");

        let restored = rollback(&fixture, name).await.unwrap();
        assert_eq!(restored.spec, v2.spec, "{name}");
        let status = restored.update_status.as_ref().unwrap();
        assert_eq!(status.state, UpdateState::RollbackStarted);
        assert_eq!(status.message, "manually requested rollback");
        assert!(status.started_at.is_set());
        let again = rollback(&fixture, name).await.unwrap();
        assert_eq!(again.spec, v3.spec, "a second rollback restores the update");
    }
}

#[tokio::test]
async fn update_resumes_paused_update() {
    let fixture = Fixture::single_manager().await;
    let mut web = Service::clone(&*fixture.add_service("web").await);
    web.update_status =
        Some(UpdateStatus { state: UpdateState::Paused, ..UpdateStatus::default() });
    fixture.commit(Action::Update(web.clone().into())).await;
    let web = update(&fixture, web.spec.clone()).await.unwrap();
    assert_eq!(web.update_status, None);
}

#[tokio::test]
async fn tasks_that_may_have_stopped_unnoticed_are_not_running() {
    let fixture = Fixture::manager_with_workers(2).await;
    let web =
        fixture.api.create_service(with_replicas(&service_named("web"), 3)).await.unwrap().service;
    let task = fixture.add_task(1, &web, "n2", TaskState::Running).await;
    fixture.add_task(2, &web, "n3", TaskState::Running).await;
    fixture.add_task(3, &web, "n3", TaskState::Starting).await;
    let counts = || {
        let view = fixture.api.get_service("web").unwrap();
        (view.running_tasks, view.desired_tasks)
    };
    assert_eq!(counts(), (2, 3));
    fixture.set_node_state("n3", NodeState::Down).await;
    assert_eq!(counts(), (1, 3));
    // On a node in an unknown state, a task counts until it is meant to stop.
    fixture.set_node_state("n2", NodeState::Unknown).await;
    assert_eq!(counts(), (1, 3));
    let desired = TaskState::Shutdown;
    fixture.commit(Action::TaskDesired { task, desired }).await;
    assert_eq!(counts(), (0, 3));
    // A ready node would have reported the stop, so the task still runs.
    fixture.set_node_state("n2", NodeState::Ready).await;
    assert_eq!(counts(), (1, 3));
}

async fn next_progress(watch: &mut ServiceWatch) -> ServiceProgress {
    tokio::time::timeout(Duration::from_secs(60), watch.next())
        .await
        .expect("a change is reported")
        .expect("the service exists")
}

#[tokio::test]
async fn watch_reports_changes_until_service_is_removed() {
    let fixture = Fixture::manager_with_workers(1).await;
    let web = fixture.add_service("web").await;
    let other = fixture.add_service("other").await;
    let mut watch = fixture.api.watch_service("web").unwrap();
    assert!(next_progress(&mut watch).await.tasks.is_empty());

    fixture.add_task(1, &other, "n2", TaskState::Running).await;
    let old = fixture.add_task(1, &web, "n2", TaskState::Running).await;
    let progress = next_progress(&mut watch).await;
    assert_eq!(progress.tasks.len(), 1, "other services are not included");
    assert!(progress.tasks[0].current);

    // A new label changes the spec version, but the task still runs the current task spec.
    let mut labeled = web.spec.clone();
    labeled.labels.insert("a".into(), "b".into());
    let web = update(&fixture, labeled).await.unwrap();
    assert!(next_progress(&mut watch).await.tasks[0].current);

    let web = update(&fixture, with_image(&web.spec, "web:2")).await.unwrap();
    assert!(!next_progress(&mut watch).await.tasks[0].current);

    fixture.commit(Action::TaskDesired { task: old, desired: TaskState::Shutdown }).await;
    let progress = next_progress(&mut watch).await;
    assert_eq!(progress.tasks[0].id, old, "a slot without a live task shows its newest");
    let new = fixture.add_task(1, &web, "n2", TaskState::Starting).await;
    let progress = next_progress(&mut watch).await;
    assert_eq!(progress.tasks.iter().map(|task| task.id).collect::<Vec<_>>(), [new]);

    fixture.api.remove_service("web").await.unwrap();
    assert!(next_progress(&mut watch).await.service.is_none());
    assert!(watch.next().await.is_none());
    assert!(fixture.api.remove_service("web").await.is_err());
    // The task outlives its service, and the store still accepts its removal.
    fixture.commit(Action::Remove { id: ObjectId::Task(new), version: None }).await;
}

#[tokio::test]
async fn watch_and_history_have_the_same_verdict() {
    use types::deployment::Outcome;
    use types::deployment::verdict::{Cause, Goal, Verdict};
    let fixture = Fixture::manager_with_workers(1).await;
    let mut spec =
        ServiceSpec { mode: ServiceMode::Replicated { replicas: 1 }, ..service_named("web") };
    spec.update_config.monitor = Duration::ZERO;
    let web = fixture.api.create_service(spec).await.unwrap().service;
    let watched = ("web".to_owned(), Goal::Update);
    assert!(fixture.api.watch_stack(&[watched.clone(), watched]).is_err());
    let mut watch = fixture.api.watch_service("web").unwrap();
    let shown = || fixture.api.service_history("web").unwrap().pop().unwrap().outcome;
    let task = fixture.add_task(1, &web, "n2", TaskState::Failed).await;
    // The leader stores a failure at the first crash, although the task may be restarted.
    let rollout = types::deployment::Rollout { outcome: Outcome::Failed, ..web.rollout() };
    fixture.commit(Action::Rollout { service: web.id, version: web.meta.version, rollout }).await;
    assert_eq!(next_progress(&mut watch).await.verdict, Verdict::Progressing);
    assert_eq!(shown(), Outcome::Unfinished);
    fixture.commit(Action::TaskDesired { task, desired: TaskState::Shutdown }).await;
    assert_eq!(next_progress(&mut watch).await.verdict, Verdict::Failed(Cause::Ended));
    assert_eq!(shown(), Outcome::Failed);
}

#[tokio::test]
async fn history_shows_a_failure_while_a_service_that_has_worked_keeps_crashing() {
    use types::deployment::Outcome;
    for (quick_failures, expected) in [(4, Outcome::Succeeded), (5, Outcome::Failed)] {
        let fixture = Fixture::manager_with_workers(1).await;
        let spec =
            ServiceSpec { mode: ServiceMode::Replicated { replicas: 1 }, ..service_named("web") };
        let web = fixture.api.create_service(spec).await.unwrap().service;
        let rollout = web.rollout().succeeded();
        let version = web.meta.version;
        fixture.commit(Action::Rollout { service: web.id, version, rollout }).await;
        let task = types::Task { quick_failures, ..types::Task::new(types::TaskId::MIN, &web, 1) };
        fixture.commit(Action::Create(task.into())).await;
        let shown = fixture.api.service_history("web").unwrap().pop().unwrap().outcome;
        assert_eq!(shown, expected, "{quick_failures}");
        let stored = fixture.store.state().service(web.id).unwrap().rollout().outcome;
        assert_eq!(stored, Outcome::Succeeded, "it remains a target of rollbacks");
    }
}

#[tokio::test]
async fn watch_reports_last_failed_task_and_its_replacement() {
    let fixture = Fixture::manager_with_workers(1).await;
    let web = fixture.add_service("web").await;
    let report_status = |task, state, err: &str| {
        let status = TaskStatus { state, err: err.to_owned(), ..TaskStatus::default() };
        fixture.commit(Action::TaskStatus { task, status })
    };
    let old = fixture.add_task(1, &web, "n2", TaskState::Preparing).await;
    report_status(old, TaskState::Rejected, "No such image: web:1").await;
    let desired = TaskState::Shutdown;
    fixture.commit(Action::TaskDesired { task: old, desired }).await;
    let new = fixture.add_task(1, &web, "n2", TaskState::Preparing).await;
    let mut watch = fixture.api.watch_service("web").unwrap();
    let shown_ids = |progress: ServiceProgress| {
        let mut ids: Vec<_> = progress.tasks.iter().map(|task| task.id).collect();
        ids.sort_unstable();
        ids
    };
    assert_eq!(shown_ids(next_progress(&mut watch).await), [old, new]);
    report_status(new, TaskState::Running, "").await;
    assert_eq!(shown_ids(next_progress(&mut watch).await), [old, new]);

    report_status(new, TaskState::Failed, "task: non-zero exit (1)").await;
    fixture.commit(Action::TaskDesired { task: new, desired }).await;
    let newest = fixture.add_task(1, &web, "n2", TaskState::Running).await;
    assert_eq!(shown_ids(next_progress(&mut watch).await), [new, newest]);
}

#[tokio::test]
async fn watch_reports_removed_tasks_until_they_have_ended() {
    use types::node::{NodeState, NodeStatus};
    let fixture = Fixture::manager_with_workers(1).await;
    let web = fixture.add_service("web").await;
    let task = fixture.add_task(1, &web, "n2", TaskState::Running).await;
    let node = fixture.api.get_node("n2").unwrap().node.id;
    let node_is = |state| {
        let status = NodeStatus { state, ..NodeStatus::default() };
        Action::NodeStatus { node, status, description: None }
    };
    let status = TaskStatus { state: TaskState::Shutdown, ..TaskStatus::default() };
    let mut watch = fixture.api.watch_service("web").unwrap();
    for (action, stopping, silent) in [
        (node_is(NodeState::Ready), 0, &[][..]),
        (Action::TaskDesired { task, desired: TaskState::Remove }, 1, &[]),
        (node_is(NodeState::Down), 0, &["n2"]),
        (Action::TaskStatus { task, status }, 0, &[]),
    ] {
        fixture.commit(action).await;
        let progress = next_progress(&mut watch).await;
        assert_eq!(progress.stopping_tasks, stopping);
        assert_eq!(Vec::from_iter(progress.silent_nodes), silent);
    }
}

/// Updates skip paused nodes, so a user would otherwise wait forever for this task.
#[tokio::test]
async fn global_task_on_paused_node_counts_as_updated() {
    let fixture = Fixture::manager_with_workers(1).await;
    let global_spec = ServiceSpec { mode: ServiceMode::Global {}, ..service_named("global") };
    let global = fixture.api.create_service(global_spec).await.unwrap().service;
    let no_slot = 0;
    fixture.add_task(no_slot, &global, "n2", TaskState::Running).await;
    let mut changed = global.spec.clone();
    Arc::make_mut(&mut changed.task).force_update += 1;
    update(&fixture, changed).await.unwrap();
    let mut watch = fixture.api.watch_service("global").unwrap();
    assert!(!next_progress(&mut watch).await.tasks[0].current);

    let node = fixture.api.get_node("n2").unwrap().node;
    let mut paused = node.spec.clone();
    paused.availability = Availability::Pause;
    fixture.api.update_node(node.id, node.meta.version, paused).await.unwrap();
    assert!(next_progress(&mut watch).await.tasks[0].current);
}

#[tokio::test]
async fn log_keys_select_services_before_tasks() {
    let fixture = Fixture::manager_with_workers(1).await;
    let web = fixture.add_service("web").await;
    fixture.add_task(1, &web, "n2", TaskState::Running).await;
    let keys = ["web".to_owned(), "web.1".to_owned()];
    let options = LogOptions { tail: Some(3), ..LogOptions::default() };
    let mut batches = fixture.api.logs(&keys, options).await.unwrap();
    let batch = batches.next().await.unwrap().unwrap();
    // The fake leader describes the request that it has received in the field `incomplete`.
    assert_eq!(batch.incomplete, ["1 services, 1 tasks, tail Some(3)"]);
}

#[tokio::test]
async fn logs_need_a_readable_driver_an_existing_key_and_a_stream() {
    let fixture = Fixture::single_manager().await;
    let error_of = async |key: &str, options| {
        fixture.api.logs(&[key.to_owned()], options).await.err().unwrap().to_string()
    };
    let mut silent = service_named("silent");
    Arc::make_mut(&mut silent.task).log_driver =
        Some(types::LogDriver { name: "none".to_owned(), ..types::LogDriver::default() });
    fixture.api.create_service(silent).await.unwrap();
    let unreadable = error_of("silent", LogOptions::default()).await;
    assert_eq!(unreadable, "the log driver none of silent does not support reading");
    let missing = error_of("nope", LogOptions::default()).await;
    assert_eq!(missing, "service or task nope not found");
    let removed_id = types::ServiceId::from_number(99).to_string();
    assert!(error_of(&removed_id, LogOptions::default()).await.contains("not found"));
    let with_removed = LogOptions { with_removed_tasks: true, ..LogOptions::default() };
    assert!(fixture.api.logs(&[removed_id], with_removed).await.is_ok());
    assert_eq!(error_of("nope", with_removed).await, missing);
    let neither = LogOptions { stdout: false, stderr: false, ..LogOptions::default() };
    assert!(error_of("silent", neither).await.contains("choose at least one stream"));
}

#[tokio::test]
async fn default_log_driver_without_logs_fails_with_one_message() {
    let fixture = Fixture::manager_with_workers(2).await;
    let web = fixture.add_service("web").await;
    let description = NodeDescription { has_unreadable_logs: true, ..NodeDescription::default() };
    let unreadable_logs_on_n2 = Action::NodeStatus {
        node: node_id("n2"),
        status: NodeStatus::default(),
        description: Some(description),
    };
    fixture.commit(unreadable_logs_on_n2).await;
    let read_logs = async |key: &str| {
        let result = fixture.api.logs(&[key.to_owned()], LogOptions::default()).await;
        result.map(drop).map_err(|error| error.to_string())
    };
    assert_eq!(read_logs("web").await, Ok(()), "a service without tasks");
    fixture.add_task(1, &web, "n2", TaskState::Running).await;
    fixture.add_task(2, &web, "n2", TaskState::Running).await;
    let unreadable = |name: &str| {
        let driver = format!("the default log driver of the nodes of {name}");
        Err(format!("{driver} does not support reading"))
    };
    assert_eq!(read_logs("web").await, unreadable("web"));
    assert_eq!(read_logs("web.1").await, unreadable("web.1"));
    // One task on a node with readable logs is enough.
    fixture.add_task(3, &web, "n3", TaskState::Running).await;
    assert_eq!(read_logs("web").await, Ok(()));
}

#[tokio::test]
async fn tasks_are_listed_by_service_and_node() {
    let fixture = Fixture::manager_with_workers(2).await;
    let web = fixture.add_service("web").await;
    let db = fixture.add_service("db").await;
    fixture.add_task(1, &web, "n2", TaskState::Running).await;
    fixture.add_task(2, &web, "n3", TaskState::Running).await;
    fixture.add_task(1, &db, "n3", TaskState::Running).await;
    let count = |services: &[&str], nodes: &[&str]| {
        let owned = |keys: &[&str]| keys.iter().map(ToString::to_string).collect::<Vec<_>>();
        fixture.api.list_tasks(&owned(services), &owned(nodes), &[]).map(|tasks| tasks.len())
    };
    assert_eq!(count(&[], &[]), Ok(3));
    assert_eq!(count(&["web"], &[]), Ok(2));
    assert_eq!(count(&["web", "db", "web"], &[]), Ok(3));
    assert_eq!(count(&[], &["n3"]), Ok(2));
    assert_eq!(count(&["web"], &["n3"]), Ok(1));
    assert!(count(&["nope"], &[]).is_err());
}
