//! Tests for the histories of stacks, for rollbacks to them, and for the secrets that those need.

use types::deployment::Outcome;
use types::update::{UpdateState, UpdateStatus};

use super::*;

/// Ends the updates of all services with this state. `Paused` is how a failed update ends. In all
/// other states, the present spec becomes the working version.
pub(super) async fn end_updates(fixture: &Fixture, state: UpdateState) {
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

fn outcomes(fixture: &Fixture) -> Vec<(u64, Outcome)> {
    let views = fixture.api.stack_history("shop").unwrap();
    views.iter().map(|view| (view.number, view.outcome)).collect()
}

#[tokio::test]
async fn rollback_skips_any_number_of_failed_deployments() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "good", "1")).await;
    end_updates(&fixture, UpdateState::Completed).await;
    let good = stored_service(&fixture, "shop_db").spec;
    for attempt in 0..12 {
        deploy(&fixture, shop(&fixture, &format!("bad{attempt}"), "1")).await;
        end_updates(&fixture, UpdateState::Paused).await;
    }
    let listed = outcomes(&fixture);
    // Of 13 deployments, the history keeps the newest 9, from number 5 on, and the one that worked.
    assert_eq!(listed.len(), 10);
    assert_eq!(listed[..2], [(1, Outcome::Succeeded), (5, Outcome::Failed)]);
    roll_back(&fixture, None).await.unwrap();
    assert_eq!(stored_service(&fixture, "shop_db").spec, good);

    // The same command again does not bring a failed deployment back.
    end_updates(&fixture, UpdateState::RollbackCompleted).await;
    let error = roll_back(&fixture, None).await.unwrap_err();
    assert!(error.contains("no other deployment"), "{error}");
    roll_back(&fixture, Some(13)).await.expect("a failed deployment can be selected by number");
    assert_ne!(stored_service(&fixture, "shop_db").spec, good);
}

/// Runs one word of a history on the database, whose host name stands for its version.
pub(super) async fn run_step(fixture: &Fixture, step: &str) -> Result<(), Error> {
    let by_hand = async |change: &dyn Fn(&mut ServiceSpec)| {
        let Service { id, meta, mut spec, .. } = stored_service(fixture, "shop_db");
        change(&mut spec);
        let to = crate::UpdateTo::Spec(Box::new(spec));
        let image = crate::ImageOptions::default();
        let update = crate::UpdateService { id, version: meta.version, to, image };
        fixture.api.update_service(update).await.map(drop)
    };
    let go = async |goal: RollbackGoal| {
        let plan = fixture.api.roll_back_stack("shop", goal, NO_DRY_RUN).await?;
        assert!(plan.target.is_some_and(|target| target.contains("to deployment")));
        Ok::<(), Error>(())
    };
    match step.split_once(':').unwrap_or((step, "")) {
        ("ok", _) => end_updates(fixture, UpdateState::Completed).await,
        ("fails", _) => end_updates(fixture, UpdateState::Paused).await,
        ("back", _) => go(RollbackGoal::Earlier).await?,
        ("other", _) => go(RollbackGoal::Other).await?,
        ("to", number) => go(RollbackGoal::Number(number.parse().unwrap())).await?,
        ("hand", version) => by_hand(&|spec| container(spec).hostname = version.into()).await?,
        ("restart", _) => by_hand(&|spec| Arc::make_mut(&mut spec.task).force_update += 1).await?,
        (version, _) => {
            let mut stack = shop(fixture, "a", "1");
            container(&mut stack.services[DB]).hostname = version.into();
            deploy(fixture, stack).await;
        }
    }
    Ok(())
}

#[tokio::test]
async fn rollback_undoes_the_last_change() {
    for (steps, expected) in [
        ("v3 ok back back", "v2"),
        ("v3 ok other other", "v2"),
        ("v3 ok back ok back", "v1"),
        ("v3 ok other ok other", "v3"),
        ("v3 ok back fails back", "v2"),
        ("back ok back", "no earlier deployment"),
        ("back v3 ok back", "v1"),
        ("back ok v3 ok v4 ok back ok back", "v1"),
        ("back ok to:2 back", "v1"),
        // Of the deployments with v1, the history only keeps the two rollbacks.
        ("back ok v3 fails back v4 v5 v6 v7 v8 v9 v10 ok back", "v1"),
        ("hand:v3 ok other", "v2"),
        ("hand:v3 fails hand:v4 ok back back", "v2"),
        ("hand:v3 ok to:2", "v2"),
        ("hand:v3 ok back ok back", "v1"),
        ("hand:v3 ok back ok back ok to:2", "v2"),
        ("restart ok back", "v1"),
        ("v3 fails hand:v4 fails back", "v2"),
    ] {
        let fixture = Fixture::single_manager().await;
        let mut result = Ok(());
        for step in format!("v1 ok v2 ok {steps}").split(' ') {
            result.unwrap_or_else(|error: Error| panic!("{steps}: {error}"));
            result = Box::pin(run_step(&fixture, step)).await;
        }
        let found = match result {
            Ok(()) => stored_service(&fixture, "shop_db").spec.task.container.hostname.clone(),
            Err(error) => error.to_string(),
        };
        assert!(found.starts_with(expected), "{steps}: {found}");
        assert!(fixture.store.state().secret_by_name("shop_key").is_some(), "{steps}");
    }
}

#[tokio::test]
async fn automatic_rollback_of_a_service_fails_the_deployment() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "good", "1")).await;
    end_updates(&fixture, UpdateState::Completed).await;
    deploy(&fixture, shop(&fixture, "bad", "1")).await;
    let failed_db = stored_service(&fixture, "shop_db");
    // The leader rolls the database back, at a time after the deployment of the stack.
    let later = types::Timestamp(u64::MAX);
    let mut db = failed_db.rolled_back(failed_db.fallback().unwrap().clone(), later);
    let deployment = db.deployment.as_mut().unwrap();
    deployment.is_automatic = true;
    deployment.created_at = later;
    fixture.commit(Action::Update(db.into())).await;
    end_updates(&fixture, UpdateState::RollbackCompleted).await;
    let expected = [(1, Outcome::Succeeded), (2, Outcome::Failed)];
    assert_eq!(outcomes(&fixture), expected);

    let views = fixture.api.stack_history("shop").unwrap();
    let db_change = views[1].changes.objects.last().unwrap();
    assert_eq!(db_change.name, "shop_db");
    assert_eq!(db_change.fields.len(), 1, "the change of the secret's version is still recorded");
}

#[tokio::test]
async fn rollback_restores_objects_that_a_later_deployment_has_pruned() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, shop(&fixture, "a", "1")).await;
    deploy(&fixture, shop(&fixture, "b", "1")).await;
    let other_service_with = |networks: Vec<NetworkSpec>| StackSpec {
        name: "shop".into(),
        networks,
        services: vec![service_named("shop_other")],
        ..StackSpec::default()
    };
    // The network is pruned, and then created again with another ID.
    deploy(&fixture, other_service_with(vec![])).await;
    deploy(&fixture, other_service_with(shop(&fixture, "a", "1").networks)).await;
    roll_back(&fixture, Some(1)).await.unwrap();
    let again = deploy(&fixture, shop(&fixture, "a", "1")).await;
    // `deploy` marks each unchanged object with `=`.
    assert!(again.iter().all(|line| line.starts_with('=')), "{again:?}");
}

#[tokio::test]
async fn rollback_names_a_secret_that_was_removed() {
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
async fn deploy_without_secret(fixture: &Fixture, unlisted: Unlisted) -> ChangePlan {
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
    let warnings = deploy_without_secret(&fixture, Unlisted::Prune).await.warnings.concat();
    assert!(warnings.contains("secret shop_key remains"), "{warnings}");
    assert!(fixture.store.state().secret_by_name("shop_key").is_some());
}

#[tokio::test]
async fn secret_update_reaches_the_fallback_spec() {
    let fixture = Fixture::single_manager().await;
    deploy_without_secret(&fixture, Unlisted::Keep).await;
    let secret = fixture.api.get_secret("shop_key").unwrap();
    let plain = Plain::new(b"b".to_vec());
    let sealed = fixture.api.seal_key().seal(b"shop_key", plain).unwrap();
    let update = crate::UpdateContent {
        id: secret.id,
        version: secret.meta.version,
        spec: secret.spec.clone(),
        data: Some(sealed),
        services: None,
    };
    fixture.api.update_secret(update).await.unwrap();
    let db = stored_service(&fixture, "shop_db");
    // `fallback` is the earlier spec, to which a failure of the running update would return.
    assert_eq!(db.fallback().unwrap().task.container.secrets[0].version, 2);
}
