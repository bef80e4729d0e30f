//! Tests for the history of a service, and for rollbacks to its earlier deployments.

use std::sync::Arc;

use store::{Action, PlanContext, Planner as _};
use transport::authorize::Caller;
use types::deployment::Outcome;
use types::node::{NodeImage, NodeState};
use types::secret::ConfigReference;
use types::service::ServiceMode;
use types::update::{FailureAction, UpdateState, UpdateStatus};
use types::{Author, ConfigSpec, Node, TaskState};

use super::*;
use crate::testing::{Fixture, file_target};
use crate::{ServiceChanged, UpdateService, UpdateTo};

fn web(fixture: &Fixture) -> Service {
    Service::clone(fixture.store.state().service_by_name("web").unwrap())
}

async fn update_web(fixture: &Fixture, edit: impl FnOnce(&mut ServiceSpec)) {
    let mut service = web(fixture);
    edit(&mut service.spec);
    let update = UpdateService::to(service.id, service.meta.version, service.spec);
    fixture.api.update_service(update).await.unwrap();
}

/// Stores whether each deployment has succeeded or failed, as the leader would a minute later.
async fn store_results(fixture: &Fixture) {
    let state = fixture.store.state();
    let mut results = orchestrator::Results::default();
    results.resync(&state);
    let plan = results.plan(&mut PlanContext {
        state: &state,
        now: web(fixture).meta.updated_at.plus(std::time::Duration::from_secs(60)),
        ids: &mut types::id::OsRandom,
    });
    for action in plan.transactions.into_iter().flatten() {
        fixture.commit(action).await;
    }
}

async fn set_image(fixture: &Fixture, image: &str) {
    update_web(fixture, |spec| Arc::make_mut(&mut spec.task).container.image = image.into()).await;
}

/// Returns `web` to the deployment with this number.
async fn roll_back(fixture: &Fixture, number: u64) -> Result<ServiceChanged, String> {
    let service = web(fixture);
    let update = UpdateService {
        to: UpdateTo::Deployment(number),
        ..UpdateService::rollback(service.id, service.meta.version)
    };
    fixture.api.update_service(update).await.map_err(|error| error.to_string())
}

#[tokio::test]
async fn service_returns_to_an_earlier_deployment() {
    let fixture = Fixture::single_manager().await;
    let first = fixture.add_service("web").await;
    fixture.add_task(1, &first, "n1", TaskState::Running).await;
    store_results(&fixture).await;
    set_image(&fixture, "web:2").await;
    set_image(&fixture, "web:3").await;
    roll_back(&fixture, 1).await.unwrap();
    assert_eq!(web(&fixture).spec, first.spec);

    let views = fixture.api.service_history("web").unwrap();
    let rows: Vec<_> = views.iter().map(|view| (view.number, view.restores)).collect();
    assert_eq!(rows, [(1, None), (2, None), (3, None), (4, Some(1))]);
    assert_eq!(views[0].outcome, Outcome::Succeeded);
    assert_eq!(views[1].outcome, Outcome::Unfinished);
    let image = &views[2].changes.objects[0].fields[0];
    assert_eq!(image.old.as_deref(), Some("web:2"));
    assert_eq!(image.new.as_deref(), Some("web:3"));
}

#[tokio::test]
async fn scaling_changes_neither_result_nor_fields_of_a_deployment() {
    let fixture = Fixture::single_manager().await;
    fixture.add_service("web").await;
    set_image(&fixture, "web:2").await;
    fixture.add_task(1, &web(&fixture), "n1", TaskState::Running).await;
    store_results(&fixture).await;
    let scaled = ServiceMode::Replicated { replicas: 5 };
    update_web(&fixture, |spec| spec.mode = scaled).await;
    let views = fixture.api.service_history("web").unwrap();
    assert_eq!(views.len(), 2, "scaling is not a deployment");
    assert_eq!(views[1].outcome, Outcome::Succeeded);
    assert_eq!(views[1].changes.objects[0].fields.len(), 1, "only the image has changed");
}

#[tokio::test]
async fn rollback_warns_of_another_scale() {
    let fixture = Fixture::single_manager().await;
    fixture.add_service("web").await;
    set_image(&fixture, "web:2").await;
    let scaled = ServiceMode::Replicated { replicas: 5 };
    update_web(&fixture, |spec| spec.mode = scaled).await;
    let warnings = roll_back(&fixture, 1).await.unwrap().warnings.concat();
    assert!(warnings.contains("web from 5 to 1"), "{warnings}");
}

#[tokio::test]
async fn repeated_rollback_names_the_original_deployment() {
    let fixture = Fixture::single_manager().await;
    fixture.add_service("web").await;
    for image in ["web:2", "web:3"] {
        set_image(&fixture, image).await;
        roll_back(&fixture, 1).await.unwrap();
    }
    let views = fixture.api.service_history("web").unwrap();
    // Deployments 3 and 5 are the rollbacks.
    assert_eq!(views[4].restores, Some(1));
}

#[tokio::test]
async fn rollback_names_valid_numbers_and_removed_objects() {
    let fixture = Fixture::single_manager().await;
    fixture.add_service("web").await;
    let site_spec = ConfigSpec { name: "site".into(), ..ConfigSpec::default() };
    let site = fixture.api.create_config(site_spec.clone(), b"first".to_vec()).await.unwrap();
    let reference = ConfigReference {
        config_id: site.id,
        config_name: "site".into(),
        version: 1,
        target: file_target("site"),
    };
    // Deployment 2 adds the config, and deployment 3 removes it.
    for configs in [vec![reference], vec![]] {
        update_web(&fixture, |spec| {
            Arc::make_mut(&mut spec.task).container.configs = configs;
        })
        .await;
    }
    fixture.api.remove_config("site").await.unwrap();
    for (number, expected) in [
        (2, "were removed since: config site"),
        (3, "is the present one: earlier ones are 1, 2"),
        (9, "is not in the history: earlier ones are 1, 2"),
    ] {
        let error = roll_back(&fixture, number).await.unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    fixture.api.create_config(site_spec, b"second".to_vec()).await.unwrap();
    let error = roll_back(&fixture, 2).await.unwrap_err();
    assert!(error.contains("site (another one has its name"), "{error}");
}

/// The registry accepts connections but never responds, so only nodes can provide the image.
#[tokio::test(start_paused = true)]
async fn earlier_image_needs_an_available_node() {
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let digest = format!("sha256:{}", "a".repeat(64));
    let image = format!("{}/web:1@{digest}", silent.local_addr().unwrap());
    let mut spec = crate::testing::service_named("web");
    Arc::make_mut(&mut spec.task).container.image = image.into();
    let mut fixture = Fixture::manager_with_workers(1).await;
    let client = registry::Client::new(registry::Options::default());
    fixture.api = fixture.api.with_registry(Some(client));
    let error = fixture.api.check_earlier_image(&spec).await.unwrap_err();
    assert!(error.to_string().contains("that no node has"), "{error}");

    let mut node = Node::clone(&fixture.api.get_node("n2").unwrap().node);
    node.description.as_mut().unwrap().images =
        vec![NodeImage { digests: vec![digest], ..NodeImage::default() }];
    fixture.commit(Action::Update(node.into())).await;
    fixture.api.check_earlier_image(&spec).await.unwrap();

    let mut node = Node::clone(&fixture.api.get_node("n2").unwrap().node);
    node.status.state = NodeState::Down;
    fixture.commit(Action::Update(node.into())).await;
    let error = fixture.api.check_earlier_image(&spec).await.unwrap_err();
    assert!(error.to_string().ends_with("nodes have: n2"), "{error}");
}

#[tokio::test]
async fn result_follows_the_update_or_else_the_tasks() {
    use FailureAction::{Continue, Pause};
    use TaskState::{Failed, Pending, Running};
    use UpdateState::{Completed, Paused, Updating};

    // The state of the update, its failure action, the state of the only task, and the stored result.
    for (update, action, task, expected) in [
        (None, Pause, Running, Outcome::Succeeded),
        (None, Pause, Pending, Outcome::Unfinished),
        (None, Pause, Failed, Outcome::Failed),
        (Some(Updating), Pause, Running, Outcome::Unfinished),
        (Some(Paused), Pause, Running, Outcome::Failed),
        (Some(Completed), Continue, Failed, Outcome::Failed),
    ] {
        let fixture = Fixture::single_manager().await;
        fixture.add_service("web").await;
        let mut service = web(&fixture);
        service.spec.update_config.failure_action = action;
        let status = update.map(|state| UpdateStatus { state, ..UpdateStatus::default() });
        fixture.commit(Action::Update(service.with_status(status).into())).await;
        fixture.add_task(1, &web(&fixture), "n1", task).await;
        store_results(&fixture).await;
        let views = fixture.api.service_history("web").unwrap();
        // The task will be restarted, so a command would still wait after this first crash.
        let shown = if task == Failed { Outcome::Unfinished } else { expected };
        let found = (web(&fixture).rollout().outcome, views[0].outcome);
        assert_eq!(found, (expected, shown), "{update:?} {action:?} {task:?}");
        if expected == Outcome::Succeeded {
            fixture.add_task(1, &web(&fixture), "n1", Failed).await;
            store_results(&fixture).await;
            let views = fixture.api.service_history("web").unwrap();
            assert_eq!(views[0].outcome, expected, "a later failure does not change the result");
        }
    }
}

#[tokio::test]
async fn only_readers_of_the_audit_log_see_users() {
    let mut fixture = Fixture::single_manager().await;
    fixture.api.author = Some(Arc::new(Author { user: "client ci".into(), ..Author::default() }));
    fixture.add_service("web").await;
    for (caller, user) in [(Caller::Operator, "client ci"), (Caller::Reader, "")] {
        let api = fixture.api.as_caller(caller);
        assert_eq!(api.service_history("web").unwrap()[0].user, user);
        let shown = api.get_service("web").unwrap().service;
        assert_eq!(shown.present_deployment().user, "");
    }
}

#[tokio::test]
async fn deployment_during_a_rollback_does_not_return_to_the_abandoned_version() {
    let fixture = Fixture::single_manager().await;
    let first = fixture.add_service("web").await;
    fixture.add_task(1, &first, "n1", TaskState::Running).await;
    store_results(&fixture).await;
    set_image(&fixture, "web:2").await;
    fixture.add_task(1, &web(&fixture), "n1", TaskState::Running).await;
    store_results(&fixture).await;
    roll_back(&fixture, 1).await.unwrap();
    set_image(&fixture, "web:3").await;
    // `fallback` is the spec to which a failure of web:3 would return.
    assert_eq!(web(&fixture).fallback(), Some(&first.spec));
}
