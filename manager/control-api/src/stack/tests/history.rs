//! Tests for the histories of stacks, and for rollbacks to them. `shop(fixture, secret, config)` is
//! a stack whose service `shop_db` uses a secret, and `shop_web` a config, with these contents.

use types::Service;
use types::deployment::Outcome;
use types::update::{UpdateState, UpdateStatus};

use super::*;

fn service(fixture: &Fixture, name: &str) -> Service {
    Service::clone(fixture.store.state().service_by_name(name).unwrap())
}

/// Ends the updates of all services with this state. `Paused` stands for a failure.
async fn end_updates(fixture: &Fixture, state: UpdateState) {
    let before = fixture.store.state();
    for stored in before.services() {
        let mut changed = Service::clone(stored)
            .with_status(Some(UpdateStatus { state, ..UpdateStatus::default() }));
        if state != UpdateState::Paused {
            changed.rollout = Some(changed.rollout().succeeded());
        }
        fixture.commit(Action::Update(changed.into())).await;
    }
}

async fn roll_back(fixture: &Fixture, to: Option<u64>) -> Result<ChangePlan, String> {
    let plan = fixture.api.roll_back_stack("shop", to, NO_DRY_RUN).await;
    plan.map_err(|error| error.to_string())
}

fn outcomes(fixture: &Fixture) -> Vec<(u64, Outcome)> {
    let views = fixture.api.stack_history("shop").unwrap().into_iter();
    views.map(|view| (view.number, view.outcome)).collect()
}

#[tokio::test]
async fn rollback_skips_any_number_of_failed_deployments() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "good", "1")).await;
    end_updates(&fixture, UpdateState::Completed).await;
    let good = service(&fixture, "shop_db").spec;
    for attempt in 0..12 {
        deploy(&fixture, shop(&fixture, &format!("bad{attempt}"), "1")).await;
        end_updates(&fixture, UpdateState::Paused).await;
    }
    let listed = outcomes(&fixture);
    // Of 13 deployments the history keeps 10, including the last one that succeeded.
    assert_eq!(listed.len(), 10);
    assert_eq!(listed[..2], [(1, Outcome::Succeeded), (5, Outcome::Failed)]);
    roll_back(&fixture, None).await.unwrap();
    assert_eq!(service(&fixture, "shop_db").spec, good);

    // The same command again does not bring a failed deployment back.
    let error = roll_back(&fixture, None).await.unwrap_err();
    assert!(error.contains("no other deployment"), "{error}");
    roll_back(&fixture, Some(13)).await.unwrap();
    assert_ne!(service(&fixture, "shop_db").spec, good);
}

#[tokio::test]
async fn automatic_rollback_of_a_service_fails_the_deployment() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "good", "1")).await;
    end_updates(&fixture, UpdateState::Completed).await;
    deploy(&fixture, shop(&fixture, "bad", "1")).await;
    let failed = service(&fixture, "shop_db");
    // The leader rolls the database back, at a time after the deployment of the stack.
    let now = types::Timestamp(u64::MAX);
    let mut db = failed.rolled_back(failed.fallback().unwrap().clone(), now);
    let deployment = db.deployment.as_mut().unwrap();
    deployment.is_automatic = true;
    deployment.created_at = now;
    fixture.commit(Action::Update(db.into())).await;
    end_updates(&fixture, UpdateState::RollbackCompleted).await;
    let expected = [(1, Outcome::Succeeded), (2, Outcome::Failed)];
    assert_eq!(outcomes(&fixture), expected);

    let views = fixture.api.stack_history("shop").unwrap();
    let failed = views[1].changes.objects.last().unwrap();
    assert_eq!((&*failed.name, failed.fields.len()), ("shop_db", 1));
}

#[tokio::test]
async fn rollback_restores_objects_that_a_later_deployment_has_pruned() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    deploy(&fixture, shop(&fixture, "b", "1")).await;
    let other_service_with = |networks: Vec<NetworkSpec>| StackSpec {
        name: "shop".into(),
        networks,
        services: vec![spec("shop_other")],
        ..StackSpec::default()
    };
    deploy(&fixture, other_service_with(vec![])).await;
    deploy(&fixture, other_service_with(shop(&fixture, "a", "1").networks)).await;
    roll_back(&fixture, Some(1)).await.unwrap();
    let again = deploy(&fixture, shop(&fixture, "a", "1")).await;
    // `deploy` marks each unchanged object with `=`.
    assert!(again.iter().all(|line| line.starts_with('=')), "{again:?}");
}

#[tokio::test]
async fn secret_of_the_history_can_be_removed_and_is_then_named() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    let mut second = shop(&fixture, "a", "1");
    container(&mut second.services[DB]).secrets.clear();
    deploy(&fixture, second).await;
    fixture.api.remove_secret("shop_key").await.unwrap();
    let version = fixture.store.state().version();
    let error = roll_back(&fixture, Some(1)).await.unwrap_err();
    assert!(error.contains("removed since: secret shop_key"), "{error}");
    assert_eq!(fixture.store.state().version(), version);
}

/// Deploys `shop`, and then a version whose database has no secret and rolls back on failure.
async fn drop_secret(fixture: &Fixture, unlisted: Unlisted) -> ChangePlan {
    deploy(fixture, shop(fixture, "a", "1")).await;
    end_updates(fixture, UpdateState::Completed).await;
    let mut second = shop(fixture, "a", "1");
    second.secrets.clear();
    container(&mut second.services[DB]).secrets.clear();
    second.services[DB].update_config.failure_action = types::update::FailureAction::Rollback;
    try_deploy(fixture, second, unlisted).await.unwrap()
}

#[tokio::test]
async fn pruning_keeps_the_secret_of_an_automatic_rollback() {
    let fixture = Fixture::single_manager().await;
    let warnings = drop_secret(&fixture, Unlisted::Prune).await.warnings.concat();
    assert!(warnings.contains("secret shop_key remains"), "{warnings}");
    assert!(fixture.store.state().secret_by_name("shop_key").is_some());
}

#[tokio::test]
async fn new_secret_reaches_a_working_version_that_alone_uses_it() {
    let fixture = Fixture::single_manager().await;
    drop_secret(&fixture, Unlisted::Keep).await;
    let read = fixture.api.get_secret("shop_key").unwrap();
    let plain = Plain::new(b"b".to_vec());
    let sealed = fixture.api.seal_key().seal(b"shop_key", plain).unwrap();
    let update = crate::UpdateContent {
        id: read.id,
        version: read.meta.version,
        spec: read.spec.clone(),
        data: Some(sealed),
        services: None,
    };
    fixture.api.update_secret(update).await.unwrap();
    let db = service(&fixture, "shop_db");
    // `fallback` is the earlier spec, to which a failure of the running update would return.
    assert_eq!(db.fallback().unwrap().task.container.secrets[0].version, 2);
}
