//! Tests with complete clusters: the plan of a change, and that nothing is written.

use std::sync::Arc;

use types::change_plan::{ChangePlan, ObjectEffect, TaskEffect};
use types::node::NodeState;
use types::resources::Resources;
use types::service::ServiceMode;
use types::update::UpdateOrder;
use types::{Node, NodeId, ServiceSpec, Task, TaskState};

use crate::testing::{Fixture, spec};
use crate::{ImageOptions, UpdateService};

/// A cluster with three nodes of 4 CPUs, and `web` with a running task on each.
async fn cluster() -> (Fixture, Arc<types::Service>) {
    let fixture = Fixture::manager_with_workers(2).await;
    for number in 1..=3 {
        let mut node =
            Node::clone(fixture.store.state().node(NodeId::from_number(number)).unwrap());
        let description = node.description.as_mut().unwrap();
        description.resources =
            Resources { nano_cpus: 4_000_000_000, memory_bytes: 8 << 30, ..Resources::default() };
        fixture.commit(store::Action::Update(node.into())).await;
    }
    let web = fixture.api.create_service(web_with_replicas(3)).await.unwrap().service;
    for slot in 1..=3 {
        fixture.task_in_slot(slot, &web, &format!("n{slot}"), TaskState::Running).await;
    }
    (fixture, web)
}

fn web_with_replicas(replicas: u64) -> ServiceSpec {
    ServiceSpec { mode: ServiceMode::Replicated { replicas }, ..spec("web") }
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
fn tasks(plan: &ChangePlan) -> Vec<String> {
    let line = |task: &types::change_plan::TaskPlan| {
        let effect = format!("{:?}", task.effect).to_lowercase();
        format!("{effect} {} {}", task.name, task.node)
    };
    plan.tasks.iter().map(line).collect()
}

/// The changed fields as lines such as `Mode.Replicated.Replicas: 3 -> 5`; `-` means not set.
fn fields(plan: &ChangePlan) -> Vec<String> {
    let value = |value: &Option<String>| value.clone().unwrap_or_else(|| "-".to_owned());
    let fields = plan.objects[0].fields.iter();
    fields
        .map(|field| format!("{}: {} -> {}", field.field, value(&field.old), value(&field.new)))
        .collect()
}

#[tokio::test]
async fn updates_list_changed_fields_and_tasks() {
    let (fixture, _) = cluster().await;
    let version = fixture.store.state().version();

    let scaled = plan(&fixture, |spec| spec.mode = web_with_replicas(4).mode).await;
    assert_eq!(fields(&scaled), ["Mode.Replicated.Replicas: 3 -> 4"]);
    assert_eq!((scaled.kept_tasks, scaled.tasks.len()), (3, 1));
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
        fields(&changed),
        [
            "Labels.tier: - -> front",
            "TaskTemplate.ContainerSpec.Image: web:1 -> web:2",
            "TaskTemplate.ContainerSpec.Env: - -> A=1",
            "UpdateConfig.Order: stop-first -> start-first",
        ]
    );
    let stopped = ["stop web.1 n1", "stop web.2 n2", "stop web.3 n3"];
    let planned = tasks(&changed);
    assert_eq!(planned.len(), 6, "{planned:?}");
    for line in stopped {
        assert!(planned.iter().any(|shown| shown == line), "{planned:?}");
    }

    let same = plan(&fixture, |_| {}).await;
    assert_eq!(same.objects[0].effect, ObjectEffect::Keep);
    assert_eq!((same.kept_tasks, same.tasks.len()), (3, 0));
    assert_eq!(fixture.store.state().version(), version, "nothing is written");
}

#[tokio::test]
async fn tasks_without_a_node_have_a_reason() {
    let (fixture, _) = cluster().await;
    fixture.set_node_state("n3", NodeState::Down).await;
    let mut api = web_with_replicas(3);
    api.name = "api".to_owned();
    // Each task reserves 3 of the 4 CPUs of a node, so the two remaining nodes take only two.
    Arc::make_mut(&mut api.task).resources.reservations.nano_cpus = 3_000_000_000;
    let created = fixture.api.plan_creation(api, ImageOptions::default()).await.unwrap();
    assert_eq!(created.objects[0].effect, ObjectEffect::Create);
    let waiting: Vec<_> =
        created.tasks.iter().filter(|task| task.effect == TaskEffect::Wait).collect();
    assert_eq!((created.tasks.len(), waiting.len()), (3, 1));
    let reason = &waiting[0].reason;
    assert!(reason.contains("insufficient resources"), "{reason}");
    assert!(fixture.api.get_service("api").is_err());
}

#[tokio::test]
async fn plans_are_rejected_like_changes() {
    let (fixture, web) = cluster().await;
    let version = fixture.store.state().version();
    let create = |spec| fixture.api.plan_creation(spec, ImageOptions::default());
    let taken = create(web_with_replicas(1)).await.unwrap_err();
    assert!(taken.to_string().contains("already exists"), "{taken}");
    let stale = UpdateService::to(web.id, types::Version::default(), web.spec.clone());
    let stale = fixture.api.plan_update(stale).await.unwrap_err();
    assert!(matches!(stale, crate::Error::Stale { .. }), "{stale}");
    let removal = store::Action::Remove { id: store::ObjectId::Service(web.id), version: None };
    let removed = fixture.api.plan(vec![removal.clone()]).await.unwrap();
    assert_eq!(removed.objects[0].effect, ObjectEffect::Remove);
    assert_eq!(tasks(&removed).len(), 3);
    let twice = fixture.api.plan(vec![removal.clone(), removal]).await;
    assert!(twice.unwrap_err().to_string().contains("not found"));
    assert_eq!(fixture.store.state().version(), version);
}

#[tokio::test]
async fn large_updates_are_planned_quickly() {
    let (fixture, web) = cluster().await;
    let scaled = UpdateService::to(web.id, web.meta.version, web_with_replicas(1000));
    fixture.api.update_service(scaled).await.unwrap();
    let service = fixture.store.state().service(web.id).cloned().unwrap();
    for slot in 4..=1000 {
        let mut task = Task {
            node_id: Some(NodeId::from_number(1)),
            ..Task::new(types::TaskId::from_number(slot.into()), &service, slot)
        };
        task.status.state = TaskState::Running;
        fixture.insert(task).await;
    }
    let changed = plan(&fixture, |spec| {
        Arc::make_mut(&mut spec.task).container.image = "web:2".into();
    });
    // Each of the 1000 slots has a task that stops and one that starts.
    assert_eq!(changed.await.tasks.len(), 2000);
}
