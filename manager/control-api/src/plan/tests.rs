//! Tests for dry runs: their plan previews the effects of a change, and nothing is written.

use std::sync::Arc;

use types::change_plan::{ChangePlan, FieldChange, ObjectEffect, TaskEffect, TaskPlan};
use types::node::NodeState;
use types::resources::Resources;
use types::service::ServiceMode;
use types::update::UpdateOrder;
use types::{Node, NodeId, ServiceSpec, Task, TaskState};

use crate::testing::{Fixture, service_named};
use crate::{ImageOptions, UpdateService};

/// One CPU in nano CPUs.
const CPU: u64 = 1_000_000_000;

/// A manager and two workers with 4 CPUs each. `web` has a running task on each, in slot N on nN.
async fn cluster() -> (Fixture, Arc<types::Service>) {
    let fixture = Fixture::manager_with_workers(2).await;
    for stored in fixture.store.state().nodes() {
        let mut node = Node::clone(stored);
        node.description.as_mut().unwrap().resources =
            Resources { nano_cpus: 4 * CPU, memory_bytes: 8 << 30, ..Resources::default() };
        fixture.commit(store::Action::Update(node.into())).await;
    }
    let web = fixture.api.create_service(web_with_replicas(3)).await.unwrap().service;
    for slot in 1..=3 {
        fixture.add_task(slot, &web, &format!("n{slot}"), TaskState::Running).await;
    }
    (fixture, web)
}

fn web_with_replicas(replicas: u64) -> ServiceSpec {
    ServiceSpec { mode: ServiceMode::Replicated { replicas }, ..service_named("web") }
}

/// Plans an update of `web` with this change of its spec.
async fn plan(fixture: &Fixture, edit: impl FnOnce(&mut ServiceSpec)) -> ChangePlan {
    let stored = fixture.api.get_service("web").unwrap().service;
    let mut spec = stored.spec.clone();
    edit(&mut spec);
    let update = UpdateService::to(stored.id, stored.meta.version, spec);
    fixture.api.plan_update(update).await.unwrap()
}

/// The planned tasks as lines such as `stop web.1 n1`.
fn task_lines(plan: &ChangePlan) -> Vec<String> {
    let line = |task: &TaskPlan| {
        let effect = format!("{:?}", task.effect).to_lowercase();
        format!("{effect} {} {}", task.name, task.node)
    };
    plan.tasks.iter().map(line).collect()
}

/// The changed fields as lines such as `Mode.Replicated.Replicas: 3 -> 5`; `-` means not set.
fn field_lines(plan: &ChangePlan) -> Vec<String> {
    let text = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".to_owned());
    let line = |change: &FieldChange| {
        format!("{}: {} -> {}", change.field, text(&change.old), text(&change.new))
    };
    plan.objects[0].fields.iter().map(line).collect()
}

#[tokio::test]
async fn updates_list_changed_fields_and_tasks() {
    let (fixture, _) = cluster().await;
    let version = fixture.store.state().version();

    let scaled = plan(&fixture, |spec| spec.mode = ServiceMode::Replicated { replicas: 4 }).await;
    assert_eq!(field_lines(&scaled), ["Mode.Replicated.Replicas: 3 -> 4"]);
    assert_eq!(scaled.kept_tasks, 3);
    assert_eq!(scaled.tasks.len(), 1);
    assert_eq!(scaled.tasks[0].effect, TaskEffect::Start);

    let changed = plan(&fixture, |spec| {
        spec.labels.insert("tier".to_owned(), "front".to_owned());
        spec.update_config.order = UpdateOrder::StartFirst;
        let container = &mut Arc::make_mut(&mut spec.task).container;
        container.image = "web:2".into();
        container.env = vec!["A=1".to_owned()];
    })
    .await;
    assert_eq!(
        field_lines(&changed),
        [
            "Labels.tier: - -> front",
            "TaskTemplate.ContainerSpec.Image: web:1 -> web:2",
            "TaskTemplate.ContainerSpec.Env: - -> A=1",
            "UpdateConfig.Order: stop-first -> start-first",
        ]
    );
    let stopped = ["stop web.1 n1", "stop web.2 n2", "stop web.3 n3"];
    let planned = task_lines(&changed);
    assert_eq!(planned.len(), 6, "three tasks stop and three start: {planned:?}");
    for line in stopped {
        assert!(planned.iter().any(|shown| shown == line), "{planned:?}");
    }

    let same = plan(&fixture, |_| {}).await;
    assert_eq!(same.objects[0].effect, ObjectEffect::Keep);
    assert_eq!(same.kept_tasks, 3);
    assert!(same.tasks.is_empty());
    assert_eq!(fixture.store.state().version(), version, "nothing is written");
}

#[tokio::test]
async fn tasks_without_a_node_have_a_reason() {
    let (fixture, _) = cluster().await;
    fixture.set_node_state("n3", NodeState::Down).await;
    let mut db = ServiceSpec { name: "db".to_owned(), ..web_with_replicas(3) };
    // Each task reserves 3 of the 4 CPUs of a node, so the two remaining nodes take only two.
    Arc::make_mut(&mut db.task).resources.reservations.nano_cpus = 3 * CPU;
    let created = fixture.api.plan_creation(db, ImageOptions::default()).await.unwrap();
    assert_eq!(created.objects[0].effect, ObjectEffect::Create);
    let waiting: Vec<_> =
        created.tasks.iter().filter(|task| task.effect == TaskEffect::Wait).collect();
    assert_eq!(created.tasks.len(), 3);
    assert_eq!(waiting.len(), 1);
    let reason = &waiting[0].reason;
    assert!(reason.contains("insufficient resources"), "{reason}");
    assert!(fixture.api.get_service("db").is_err(), "the plan creates nothing");
}

#[tokio::test]
async fn plans_are_rejected_or_accepted_like_changes() {
    let (fixture, web) = cluster().await;
    let version = fixture.store.state().version();
    let create = |spec| fixture.api.plan_creation(spec, ImageOptions::default());
    let taken = create(web_with_replicas(1)).await.unwrap_err();
    assert!(taken.to_string().contains("already exists"), "{taken}");
    let stale = UpdateService::to(web.id, types::Version::default(), web.spec.clone());
    let error = fixture.api.plan_update(stale).await.unwrap_err();
    assert!(matches!(error, crate::Error::Stale { .. }), "{error}");
    let removal = store::Action::Remove { id: store::ObjectId::Service(web.id), version: None };
    let removed = fixture.api.plan(vec![removal.clone()]).await.unwrap();
    assert_eq!(removed.objects[0].effect, ObjectEffect::Remove);
    assert_eq!(task_lines(&removed).len(), 3);
    let twice = fixture.api.plan(vec![removal.clone(), removal]).await;
    assert!(twice.unwrap_err().to_string().contains("not found"), "the first action removed it");
    assert_eq!(fixture.store.state().version(), version);
}

#[tokio::test]
async fn large_updates_are_planned_completely() {
    let (fixture, web) = cluster().await;
    let replicas: u64 = 1000;
    let scaled = UpdateService::to(web.id, web.meta.version, web_with_replicas(replicas));
    fixture.api.update_service(scaled).await.unwrap();
    let service = fixture.store.state().service(web.id).cloned().unwrap();
    for slot in 4..=replicas {
        let mut task = Task {
            node_id: Some(NodeId::from_number(1)),
            ..Task::new(types::TaskId::from_number(slot.into()), &service, slot)
        };
        task.status.state = TaskState::Running;
        fixture.insert(task).await;
    }
    let set_image =
        |spec: &mut ServiceSpec| Arc::make_mut(&mut spec.task).container.image = "web:2".into();
    let changed = plan(&fixture, set_image).await;
    assert_eq!(changed.tasks.len() as u64, 2 * replicas, "each slot has a stop and a start");
}
