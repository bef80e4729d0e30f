//! Tests for the passwords, lists of addresses and maintenance of routes in rollbacks.

use store::{PlanContext, Planner as _};
use types::risk::RiskKind;
use types::service::labels::ROUTE;
use types::update::UpdateState;

use super::history::end_updates;
use super::*;
use crate::{UpdateContent, UpdateService, UpdateTo};

fn sealed_users(fixture: &Fixture, password: &str) -> Vec<u8> {
    let plain = Plain::new(format!("anna:{password}").into_bytes());
    fixture.api.seal_key().seal(b"staff", plain).unwrap()
}

/// A service with the route `a.test`. The text has its version and options, as in `v1,maintenance`.
fn routed(name: &str, text: &str) -> ServiceSpec {
    let (version, options) = text.split_at(text.find(',').unwrap_or(text.len()));
    let mut spec = service_named(name);
    container(&mut spec).hostname = version.into();
    spec.labels.insert(ROUTE.into(), format!("a.test,tls=off{options}"));
    spec
}

/// A stack with this service, and with the secret `staff` if the route needs it.
fn site(fixture: &Fixture, service: ServiceSpec, password: &str) -> StackSpec {
    let secrets =
        service.routes().into_iter().filter_map(|route| route.auth).map(|name| StackContent {
            spec: SecretSpec { name, ..SecretSpec::default() },
            data: Some(SecretBytes::new(sealed_users(fixture, password))),
        });
    StackSpec {
        name: "shop".into(),
        secrets: secrets.collect(),
        services: vec![service],
        ..StackSpec::default()
    }
}

/// The version and the protection that visitors of `a.test` meet.
fn served(fixture: &Fixture) -> String {
    let state = fixture.store.state();
    let (route, service) = state.serving_route("a.test", "").unwrap();
    [vec![service.spec.task.container.hostname.clone()], route.protection()].concat().join(", ")
}

async fn update_web(fixture: &Fixture, to: UpdateTo) -> Vec<String> {
    let web = stored_service(fixture, "web");
    let update = UpdateService { to, ..UpdateService::rollback(web.id, web.meta.version) };
    fixture.api.update_service(update).await.unwrap().warnings
}

/// Runs one word of a history to its end, and returns its warnings.
async fn run_step(fixture: &Fixture, step: &str) -> Vec<String> {
    let go = async |goal: RollbackGoal| {
        fixture.api.roll_back_stack("shop", goal, NO_DRY_RUN).await.unwrap()
    };
    let warnings = match step.split_once('/').unwrap_or(("", step)) {
        ("", "back") => go(RollbackGoal::Earlier).await.warnings,
        ("", "other") => go(RollbackGoal::Other).await.warnings,
        ("", "previous") => update_web(fixture, UpdateTo::Previous).await,
        ("to", number) => go(RollbackGoal::Number(number.parse().unwrap())).await.warnings,
        ("hand", text) => {
            let mut spec = stored_service(fixture, "web").spec;
            spec.set_routes(&routed("web", text).routes());
            update_web(fixture, UpdateTo::Spec(Box::new(spec))).await
        }
        (kind, text) => {
            let name = if kind == "moved" { "front" } else { "web" };
            let password = if kind == "password" { "new" } else { "old" };
            let stack = site(fixture, routed(name, text), password);
            try_deploy(fixture, stack, Unlisted::Prune).await.unwrap().warnings
        }
    };
    end_updates(fixture, UpdateState::Completed).await;
    warnings
}

async fn run(fixture: &Fixture, steps: &str) -> Vec<String> {
    let mut last_warnings = vec![];
    for step in steps.split(' ') {
        last_warnings = Box::pin(run_step(fixture, step)).await;
    }
    last_warnings
}

#[tokio::test]
async fn no_rollback_opens_a_door_or_closes_a_site() {
    for (steps, expected, is_kept) in [
        ("v1 v1,maintenance v2", "v1", false),
        ("v1 v1,maintenance,allow=::1 v2", "v1", false),
        ("v1 v2 v2,maintenance", "v1, maintenance", true),
        ("v1 v2 hand/,maintenance", "v1, maintenance", true),
        ("v1 v2 v2,maintenance v2", "v1", false),
        ("v1 v1,maintenance", "v1, maintenance", true),
        ("v1,allow=::1+::2 v2,allow=::1", "v1, only ::1", true),
        ("v1,allow=::1 v2,allow=::1+::2", "v1, only ::1", false),
        ("v1,allow=::1 v1,allow=::1+::2", "v1, only ::1", false),
        ("v1 v2,auth=secret:staff", "v1, password", true),
        ("v1 v2,auth=secret:staff password/v2,auth=secret:staff", "v1, password", true),
    ] {
        for rollback in ["back", "other", "previous"] {
            let fixture = with_ingress().await;
            let warnings = run(&fixture, &format!("{steps} {rollback}")).await.concat();
            assert_eq!(served(&fixture), expected, "{steps} {rollback}");
            assert_eq!(warnings.contains("keeps its protection"), is_kept, "{steps}: {warnings}");
            assert!(!warnings.contains("remains"), "{steps} {rollback}: {warnings}");
        }
    }
}

#[tokio::test]
async fn protections_outlast_further_rollbacks_and_other_services() {
    for (steps, expected) in [
        ("v1 v2 v2,maintenance v3 back back", "v1"),
        ("v1 v2 v3 v3,maintenance back back", "v1, maintenance"),
        ("v1 v1,maintenance v2 v3,allow=::1 to/2", "v1, only ::1"),
        ("v1 moved/v2,auth=secret:staff back", "v1, password"),
        ("v1,maintenance moved/v2 back", "v1"),
    ] {
        let fixture = with_ingress().await;
        run(&fixture, steps).await;
        assert_eq!(served(&fixture), expected, "{steps}");
    }
}

#[tokio::test]
async fn rollback_names_the_protection_that_it_brings_back() {
    for (steps, is_named) in [("v1,allow=::1 v2", true), ("v1,allow=::1 v2,allow=::1", false)] {
        let fixture = with_ingress().await;
        let warnings = run(&fixture, &format!("{steps} back")).await.concat();
        assert_eq!(served(&fixture), "v1, only ::1");
        assert_eq!(warnings.contains("earlier protection again (only ::1)"), is_named, "{steps}");
    }
}

#[tokio::test]
async fn removed_route_stays_removed_and_the_rollback_says_so() {
    for rollback in ["back", "other", "previous", "to/1"] {
        let fixture = with_ingress().await;
        run(&fixture, "v1").await;
        let mut closed = routed("web", "v2");
        closed.set_routes(&[]);
        try_deploy(&fixture, site(&fixture, closed, "old"), Unlisted::Keep).await.unwrap();
        end_updates(&fixture, UpdateState::Completed).await;
        let warnings = run(&fixture, rollback).await.concat();
        let spec = stored_service(&fixture, "web").spec;
        assert_eq!((spec.task.container.hostname.as_str(), spec.routes()), ("v1", vec![]));
        assert!(warnings.contains("--route-add 'a.test,tls=off' web"), "{rollback}: {warnings}");
        assert!(!warnings.contains("another service"), "{rollback}: {warnings}");
        let repeated = run(&fixture, "to/1").await.concat();
        assert!(repeated.contains("no service changes"), "{rollback}: {repeated}");
    }
}

#[tokio::test]
async fn files_open_what_a_rollback_has_kept_without_a_question() {
    let fixture = with_ingress().await;
    run(&fixture, "v1 v2 v2,maintenance back").await;
    let stack = site(&fixture, routed("web", "v1"), "old");
    let plan = try_deploy(&fixture, stack, Unlisted::Keep).await.unwrap();
    assert_eq!((served(&fixture).as_str(), plan.risks), ("v1", vec![]));
}

#[tokio::test]
async fn end_of_maintenance_only_drops_a_list_of_testers_without_a_question() {
    for (steps, last, is_risk) in [
        ("v1 v1,maintenance,allow=::1", "v1", false),
        ("v1 hand/,maintenance,allow=::1 v2,maintenance,allow=::1", "v2", false),
        ("v1,allow=::1 v1 v1,maintenance,allow=::1", "v1", false),
        ("v1,allow=::1 v1,maintenance,allow=::1", "v1,allow=::1", false),
        ("v1,allow=::1 v1,maintenance,allow=::1", "v1", true),
        ("v1,allow=::1 v1,maintenance,allow=::1", "v1,maintenance", true),
        ("v1 v1,allow=::1 v1,maintenance,allow=::2 v2,maintenance,allow=::2", "v2", true),
        ("v1,allow=::1 moved/v1,maintenance,allow=::1", "v1", true),
    ] {
        let fixture = with_ingress().await;
        run(&fixture, steps).await;
        let stack = site(&fixture, routed("web", last), "old");
        let risks = try_deploy(&fixture, stack, Unlisted::Prune).await.unwrap().risks;
        let opens = risks.iter().any(|risk| risk.kind == RiskKind::Unprotected);
        assert_eq!(opens, is_risk, "{steps} {last}: {risks:?}");
    }
}

/// Replaces the password, and lets the leader remove the versions that it no longer needs.
async fn update_by_hand(fixture: &Fixture, password: &str) {
    let staff = fixture.store.state().secret_by_name("staff").unwrap().clone();
    let update = UpdateContent {
        id: staff.id,
        version: staff.meta.version,
        spec: staff.spec.clone(),
        data: Some(sealed_users(fixture, password)),
        services: None,
    };
    fixture.api.update_secret(update).await.unwrap();
    let state = fixture.store.state();
    let system = &fixture.api.system;
    let mut reaper = orchestrator::VersionReaper::default();
    reaper.resync(&state);
    let plan = reaper.plan(&mut PlanContext {
        state: &state,
        now: system.now(),
        ids: &mut system.random(),
    });
    for action in plan.transactions.concat() {
        fixture.commit(action).await;
    }
}

#[tokio::test]
async fn files_that_bring_back_a_replaced_password_are_a_risk() {
    let fixture = with_ingress().await;
    let service = || routed("web", "v2,auth=secret:staff");
    let undone = async |password: &str| {
        let spec = site(&fixture, service(), password);
        let request = DeployStack { spec, dry_run: true, ..DeployStack::default() };
        let risks = fixture.api.deploy_stack(request).await.unwrap().risks;
        risks.iter().any(|risk| risk.kind == RiskKind::Undone && risk.subject == "secret staff")
    };
    run(&fixture, "v1,auth=secret:staff password/v2,auth=secret:staff").await;
    assert!(!undone("old").await, "the files have replaced this password themselves");

    for password in ["first", "second", "third"] {
        update_by_hand(&fixture, password).await;
    }
    for (password, expected) in [("new", true), ("second", true), ("third", false), ("x", false)] {
        assert_eq!(undone(password).await, expected, "{password}");
    }
    run(&fixture, "back").await;
    assert!(undone("new").await, "a rollback keeps the newest password");
}

#[tokio::test]
async fn rollback_says_that_later_passwords_stay() {
    for (kind, is_named) in [("password", true), ("same", false)] {
        let fixture = with_ingress().await;
        run(&fixture, &format!("v1,auth=secret:staff {kind}/v2,auth=secret:staff")).await;
        let plan = fixture.api.roll_back_stack("shop", RollbackGoal::Earlier, NO_DRY_RUN).await;
        let target = plan.unwrap().target.unwrap();
        assert_eq!(target.contains("a.test keeps its present passwords"), is_named, "{target}");
    }
}
