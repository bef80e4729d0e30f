//! Tests the sequence of `shop_db`, the job `shop_migrate` and `shop_web`, with the orchestrator.
//! A task is written as its service and version, such as `web2`.

mod order;

use std::collections::BTreeSet;
use std::time::Duration;

use orchestrator::{Orchestrator, Results};
use store::{Object, PlanContext, Planner as _};
use types::change_plan::ObjectionKind;
use types::dependency::DependencyCondition::{Completed, Healthy};
use types::deployment::Stage;
use types::node::Availability;
use types::service::ServiceMode;
use types::task::RestartCondition;
use types::update::FailureAction;
use types::{NodeSpec, System, Task, TaskStatus, Timestamp};

use super::*;
use crate::UpdateService;
use crate::testing::node_id;

fn release(db_version: u32, version: u32) -> StackSpec {
    let service = |name: &str, version: u32| {
        let mut spec = service_named(&format!("shop_{name}"));
        container(&mut spec).hostname = format!("{name}{version}");
        // Only `Results` monitors such updates.
        spec.update_config.failure_action = FailureAction::Continue;
        spec.rollback_config.failure_action = FailureAction::Continue;
        spec
    };
    let after = |name: &str, condition| {
        vec![Dependency { service: name.into(), condition, ..Dependency::default() }]
    };
    let mut migrate = ServiceSpec {
        mode: ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 1 },
        depends_on: after("shop_db", Healthy),
        update_config: ServiceSpec::default().update_config,
        rollback_config: ServiceSpec::default().rollback_config,
        ..service("migrate", version)
    };
    Arc::make_mut(&mut migrate.task).restart_policy.condition = RestartCondition::None;
    let web =
        ServiceSpec { depends_on: after("shop_migrate", Completed), ..service("web", version) };
    StackSpec {
        name: "shop".into(),
        services: vec![service("db", db_version), migrate, web],
        ..StackSpec::default()
    }
}

fn report(task: &Task, state: TaskState) -> Action {
    Action::TaskStatus { task: task.id, status: TaskStatus { state, ..task.status.clone() } }
}

fn results_after_monitoring(fixture: &Fixture) -> Vec<Action> {
    let state = fixture.store.state();
    let system = &fixture.api.system;
    let now = system.now().plus(Duration::from_secs(100));
    let mut results = Results::default();
    results.resync(&state);
    let plan = results.plan(&mut PlanContext { state: &state, now, ids: &mut system.random() });
    plan.transactions.concat()
}

/// Plans until nothing changes, with a new leader in each round. Tasks reach their desired states
/// at once. Returns those that have started, in that order.
async fn settle(fixture: &Fixture) -> Vec<String> {
    let mut started = vec![];
    for _ in 0..100 {
        let state = fixture.store.state();
        let mut orchestrator = Orchestrator::default();
        orchestrator.resync(&state);
        let system = &fixture.api.system;
        let mut actions = orchestrator
            .plan(&mut PlanContext { state: &state, now: system.now(), ids: &mut system.random() })
            .transactions
            .concat();
        for task in state.tasks().filter(|task| !task.status.state.is_terminal()) {
            let next = task.desired_state.min(TaskState::Shutdown);
            if task.status.state < next {
                actions.push(report(task, next));
                started.extend(
                    (next == TaskState::Running).then(|| task.spec.container.hostname.clone()),
                );
            }
        }
        if actions.is_empty() {
            actions = results_after_monitoring(fixture);
        }
        if actions.is_empty() {
            return started;
        }
        for mut action in actions {
            if let Action::Create(Object::Task(task)) = &mut action {
                let assigned = Arc::make_mut(task);
                assigned.node_id = Some(node_id("n1"));
                assigned.status.state = TaskState::Assigned;
            }
            fixture.commit(action).await;
        }
    }
    panic!("the orchestrator does not settle");
}

/// Ends the running migration, and returns the tasks that start then.
async fn end_migration(fixture: &Fixture, result: TaskState) -> Vec<String> {
    let state = fixture.store.state();
    let running = state.migrating_tasks(&stored_service(fixture, "shop_migrate"));
    assert_eq!(running.len(), 1);
    fixture.commit(report(running[0], result)).await;
    settle(fixture).await
}

async fn with_first_release() -> Fixture {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, release(1, 1)).await;
    assert_eq!(settle(&fixture).await, ["db1", "migrate1"]);
    assert_eq!(end_migration(&fixture, TaskState::Complete).await, ["web1"]);
    fixture
}

async fn with_second_migration_running() -> Fixture {
    let fixture = with_first_release().await;
    deploy(&fixture, release(1, 2)).await;
    assert_eq!(settle(&fixture).await, ["migrate2"]);
    fixture
}

#[tokio::test]
async fn services_wait_for_the_deployments_before_them() {
    let fixture = with_first_release().await;
    let request = DeployStack { spec: release(2, 2), dry_run: true, ..DeployStack::default() };
    let plan = fixture.api.deploy_stack(request).await.unwrap();
    for name in ["shop_db.1", "shop_migrate.1", "shop_web.1"] {
        assert!(plan.tasks.iter().any(|task| task.name == name), "{name}: {plan:?}");
    }
    deploy(&fixture, release(2, 2)).await;
    assert_eq!(settle(&fixture).await, ["db2", "migrate2"]);
    assert_eq!(end_migration(&fixture, TaskState::Complete).await, ["web2"]);
}

#[tokio::test]
async fn failed_migration_leaves_the_working_version_in_charge() {
    let fixture = with_second_migration_running().await;
    assert!(end_migration(&fixture, TaskState::Failed).await.is_empty());
    let web = stored_service(&fixture, "shop_web");
    assert_eq!((web.stage(), web.is_paused()), (Stage::Blocked, true));
    let scaled = ServiceSpec { mode: ServiceMode::Replicated { replicas: 2 }, ..web.spec.clone() };
    fixture.api.update_service(UpdateService::to(web.id, web.meta.version, scaled)).await.unwrap();
    assert_eq!(settle(&fixture).await, ["web1"]);

    assert_eq!(deploy(&fixture, release(1, 2)).await, ["=shop_db", "~shop_migrate", "~shop_web"]);
    assert_eq!(settle(&fixture).await, ["migrate2"]);
    assert!(end_migration(&fixture, TaskState::Failed).await.is_empty());
    fixture.api.run_job("shop_migrate").await.unwrap();
    assert_eq!(settle(&fixture).await, ["migrate2"]);
    assert_eq!(end_migration(&fixture, TaskState::Complete).await, ["web2"]);
}

#[tokio::test]
async fn running_migration_ends_before_the_next_run() {
    let fixture = with_second_migration_running().await;
    let plan = try_deploy(&fixture, release(1, 3), Unlisted::Keep).await.unwrap();
    assert!(plan.warnings.iter().any(|text| text.contains("job run shop_migrate")), "{plan:?}");
    assert!(settle(&fixture).await.is_empty());
    assert_eq!(end_migration(&fixture, TaskState::Complete).await, ["migrate3"]);
    assert_eq!(end_migration(&fixture, TaskState::Complete).await, ["web3"]);
    assert_eq!(fixture.store.state().tasks().filter(|task| task.is_runnable()).count(), 2);
}

#[tokio::test]
async fn change_warns_of_a_migration_whose_start_may_not_be_reported_yet() {
    for is_rollback in [false, true] {
        let fixture = with_second_migration_running().await;
        let state = fixture.store.state();
        let mut task = state.migrating_tasks(&stored_service(&fixture, "shop_migrate"))[0].clone();
        task.status.state = TaskState::Ready;
        fixture.commit(Action::Update(task.into())).await;
        let plan = if is_rollback {
            roll_back(&fixture, Some(1)).await.unwrap()
        } else {
            try_deploy(&fixture, release(1, 3), Unlisted::Keep).await.unwrap()
        };
        assert!(plan.warnings.iter().any(|text| text.contains("is about to start")), "{plan:?}");
    }
}

#[tokio::test]
async fn rollback_runs_no_migration_and_waits_for_none() {
    let fixture = with_second_migration_running().await;
    assert_eq!(end_migration(&fixture, TaskState::Complete).await, ["web2"]);
    deploy(&fixture, release(1, 3)).await;
    assert_eq!(settle(&fixture).await, ["migrate3"]);
    roll_back(&fixture, Some(1)).await.unwrap();
    assert_eq!(settle(&fixture).await, ["web1"]);
    assert!(end_migration(&fixture, TaskState::Failed).await.is_empty());
    assert_eq!(deploy(&fixture, release(1, 1)).await, ["=shop_db", "=shop_migrate", "=shop_web"]);
}

/// A release whose migration and web server use the secret `shop_key`.
fn with_login(fixture: &Fixture, version: u32, content: &str) -> StackSpec {
    let source = shop(fixture, content, "unused");
    let mut spec = StackSpec { secrets: source.secrets, ..release(1, version) };
    for service in &mut spec.services[1..] {
        container(service).secrets.clone_from(&source.services[DB].task.container.secrets);
    }
    spec
}

/// Deploys one release for each login.
async fn with_logins(logins: &[&str]) -> Fixture {
    let fixture = Fixture::single_manager().await;
    for (login, version) in logins.iter().zip(1..) {
        deploy(&fixture, with_login(&fixture, version, login)).await;
        settle(&fixture).await;
        end_migration(&fixture, TaskState::Complete).await;
    }
    fixture
}

/// Runs `secret update`, and returns the tasks that start.
async fn update_login(fixture: &Fixture, content: Option<&str>, only: Option<&str>) -> Vec<String> {
    let secret = fixture.api.get_secret("shop_key").unwrap();
    let sealed = content.and_then(|text| with_login(fixture, 1, text).secrets.remove(0).data);
    let update = crate::UpdateContent {
        id: secret.id,
        version: secret.meta.version,
        spec: secret.spec.clone(),
        data: sealed.map(|data| data.bytes().to_vec()),
        services: only.map(|name| vec![name.to_owned()]),
    };
    fixture.api.update_secret(update).await.unwrap();
    settle(fixture).await
}

fn login_of_web(fixture: &Fixture) -> u64 {
    stored_service(fixture, "shop_web").spec.task.container.secrets[0].version
}

#[tokio::test]
async fn new_secret_waits_for_the_migration_that_uses_it() {
    let fixture = Fixture::single_manager().await;
    let with_secret = |content: &str| with_login(&fixture, 1, content);
    deploy(&fixture, with_secret("old")).await;
    settle(&fixture).await;
    end_migration(&fixture, TaskState::Complete).await;
    // The secret arrives while another release is blocked.
    let mut blocked = with_secret("old");
    for service in &mut blocked.services[1..] {
        container(service).env.push("BLOCKED=1".into());
    }
    deploy(&fixture, blocked.clone()).await;
    settle(&fixture).await;
    end_migration(&fixture, TaskState::Failed).await;
    deploy(&fixture, StackSpec { secrets: with_secret("new").secrets, ..blocked }).await;
    assert_eq!(settle(&fixture).await, ["migrate1"]);
    assert!(end_migration(&fixture, TaskState::Failed).await.is_empty());
    deploy(&fixture, with_secret("newer")).await;
    let web = stored_service(&fixture, "shop_web");
    assert_eq!(web.fallback().unwrap().task.container.secrets[0].version, 1);
    assert_eq!(settle(&fixture).await, ["migrate1"]);
    assert_eq!(end_migration(&fixture, TaskState::Complete).await, ["web1"]);
}

#[tokio::test]
async fn secret_update_follows_the_sequence() {
    let fixture = with_logins(&["old"]).await;
    for (result, expected) in [(TaskState::Failed, &[][..]), (TaskState::Complete, &["web1"])] {
        assert_eq!(update_login(&fixture, Some("new"), None).await, ["migrate1"]);
        assert_eq!(end_migration(&fixture, result).await, expected);
    }
    assert!(update_login(&fixture, Some("new"), None).await.is_empty());
    update_login(&fixture, Some("newer"), None).await;
    end_migration(&fixture, TaskState::Failed).await;
    assert_eq!(update_login(&fixture, None, Some("shop_web")).await, ["web1"]);
}

#[tokio::test]
async fn rollback_skips_releases_that_were_replaced_before_their_migration() {
    let fixture = with_second_migration_running().await;
    end_migration(&fixture, TaskState::Complete).await;
    let go_back = || fixture.api.roll_back_stack("shop", RollbackGoal::Earlier, NO_DRY_RUN);
    // This rollback gets no result, and the history loses its target.
    go_back().await.unwrap();
    for version in 3..=10 {
        deploy(&fixture, release(1, version)).await;
    }
    settle(&fixture).await;
    assert_eq!(end_migration(&fixture, TaskState::Complete).await, ["web10"]);
    go_back().await.unwrap();
    assert_eq!(settle(&fixture).await, ["web1"]);
    let error = go_back().await.unwrap_err().to_string();
    assert!(error.contains("no earlier deployment of the stack has worked"), "{error}");
}

#[tokio::test]
async fn no_kind_of_rollback_selects_a_release_whose_migration_has_never_run() {
    let fixture = Fixture::single_manager().await;
    deploy(&fixture, release(1, 1)).await;
    deploy(&fixture, release(1, 2)).await;
    for goal in [RollbackGoal::Earlier, RollbackGoal::Other] {
        let error = fixture.api.roll_back_stack("shop", goal, NO_DRY_RUN).await.unwrap_err();
        assert!(error.to_string().contains("--to"), "{goal:?}: {error}");
    }
}

#[tokio::test]
async fn rollback_after_a_secret_update_keeps_the_release() {
    let fixture = with_logins(&["old", "old"]).await;
    update_login(&fixture, Some("new"), None).await;
    end_migration(&fixture, TaskState::Complete).await;
    for expected in ["web2", "web1"] {
        fixture.api.roll_back_stack("shop", RollbackGoal::Earlier, NO_DRY_RUN).await.unwrap();
        assert_eq!(settle(&fixture).await, [expected]);
        assert_eq!(login_of_web(&fixture), 1);
    }
}

#[tokio::test]
async fn rollback_of_an_applied_login_has_a_remedy_without_a_migration() {
    let remedy = "`swarmctl secret update --service shop_web shop_key`";
    for (second, expected) in [("old", 1), ("new", 2)] {
        let fixture = with_logins(&["old", second]).await;
        let warnings = roll_back(&fixture, None).await.unwrap().warnings.concat();
        assert_eq!(warnings.contains(remedy), second == "new", "{warnings}");
        settle(&fixture).await;
        let started = update_login(&fixture, None, Some("shop_web")).await;
        assert!(started.iter().all(|task| task == "web1"), "{started:?}");
        assert_eq!(login_of_web(&fixture), expected);
    }
}

#[tokio::test]
async fn removal_warns_of_a_running_migration() {
    let fixture = with_second_migration_running().await;
    for (name, expected) in [("shop_db", 1), ("shop_migrate", 1), ("shop_web", 0)] {
        assert_eq!(
            fixture.api.service_removal_interruptions(name).unwrap().len(),
            expected,
            "{name}"
        );
    }
}

#[tokio::test]
async fn files_undo_a_label_that_was_set_during_an_update() {
    let fixture = with_second_migration_running().await;
    let mut web = stored_service(&fixture, "shop_web");
    web.spec.labels.insert("swarm.rebalance".into(), "false".into());
    fixture
        .api
        .update_service(UpdateService::to(web.id, web.meta.version, web.spec))
        .await
        .unwrap();
    end_migration(&fixture, TaskState::Complete).await;
    let plan = try_deploy(&fixture, release(1, 3), Unlisted::Keep).await.unwrap();
    assert!(plan.risks.iter().any(|risk| risk.subject == "label swarm.rebalance"), "{plan:?}");
}

#[tokio::test]
async fn only_an_explicit_rollback_reaches_a_release_without_its_migration() {
    let fixture = with_second_migration_running().await;
    roll_back(&fixture, None).await.unwrap();
    assert!(end_migration(&fixture, TaskState::Failed).await.is_empty());
    let dry_run = true;
    let error = fixture.api.roll_back_stack("shop", None, dry_run).await.unwrap_err();
    assert!(error.to_string().contains("--to"), "{error}");
    let plan = fixture.api.roll_back_stack("shop", Some(2), dry_run).await.unwrap();
    assert!(plan.warnings.iter().any(|text| text.contains("never completed")), "{plan:?}");
    assert!(plan.warnings.iter().any(|text| text.contains("as it ended")), "{plan:?}");
}

#[tokio::test]
async fn scale_that_takes_the_database_from_a_migration_warns() {
    let fixture = with_second_migration_running().await;
    let db = stored_service(&fixture, "shop_db");
    let spec = ServiceSpec { mode: ServiceMode::Replicated { replicas: 0 }, ..db.spec.clone() };
    let update = UpdateService::to(db.id, db.meta.version, spec);
    let warnings = fixture.api.update_service(update).await.unwrap().warnings;
    assert!(warnings.iter().any(|text| text.contains("stops shop_db")), "{warnings:?}");
}

#[tokio::test]
async fn rollback_skips_a_service_that_has_completed_in_both_versions() {
    for (completing, expected) in [(1..=2, &[][..]), (2..=2, &["db1"])] {
        let fixture = super::rules::swarm().await;
        for version in 1..=2 {
            let mut spec = release(version, version);
            spec.services.truncate(1);
            let task = Arc::make_mut(&mut spec.services[0].task);
            task.compose = Some(Default::default());
            task.restart_policy.condition = RestartCondition::OnFailure;
            deploy(&fixture, spec).await;
            settle(&fixture).await;
            if completing.contains(&version) {
                let state = fixture.store.state();
                let running = state.tasks().find(|task| task.is_runnable()).unwrap();
                fixture.commit(report(running, TaskState::Complete)).await;
                settle(&fixture).await;
            }
        }
        roll_back(&fixture, None).await.unwrap();
        assert_eq!(settle(&fixture).await, expected);
    }
}

#[tokio::test]
async fn rollback_of_a_dependency_only_blocks_a_new_version() {
    for (version, expected) in [(1, Stage::Free), (2, Stage::Blocked)] {
        let fixture = Fixture::single_manager().await;
        let without_migration = |mut spec: StackSpec| {
            let on_db = spec.services.remove(1).depends_on.remove(0);
            spec.services[1].depends_on = vec![Dependency { restart: true, ..on_db }];
            spec
        };
        deploy(&fixture, without_migration(release(1, 1))).await;
        settle(&fixture).await;
        deploy(&fixture, without_migration(release(2, version))).await;
        let db = stored_service(&fixture, "shop_db");
        fixture.api.update_service(UpdateService::rollback(db.id, db.meta.version)).await.unwrap();
        settle(&fixture).await;
        assert_eq!(stored_service(&fixture, "shop_web").stage(), expected);
    }
}

#[tokio::test]
async fn rollback_keeps_a_service_that_was_removed_and_deployed_again() {
    // The target has changed the web server, and has only inherited the database.
    for name in ["shop_web", "shop_db"] {
        let fixture = with_second_migration_running().await;
        end_migration(&fixture, TaskState::Complete).await;
        fixture.api.remove_service(name).await.unwrap();
        deploy(&fixture, release(1, 2)).await;
        settle(&fixture).await;
        let plan = roll_back(&fixture, None).await.unwrap();
        assert!(plan.warnings.iter().any(|text| text.contains(name)), "{plan:?}");
        assert!(fixture.store.state().service_by_name(name).is_some());
    }
}

/// The API of a leader whose clock is an hour ahead.
fn with_fast_clock(fixture: &Fixture) -> ControlApi {
    let clock = || Timestamp::now().plus(Duration::from_secs(3600));
    fixture.api.clone().with_system(System::new(clock, fixture.api.system.random()))
}

#[tokio::test]
async fn order_of_deployments_does_not_depend_on_clocks() {
    let fixture = with_first_release().await;
    let ahead = with_fast_clock(&fixture);
    ahead
        .deploy_stack(DeployStack { spec: release(2, 2), ..DeployStack::default() })
        .await
        .unwrap();
    settle(&fixture).await;
    end_migration(&fixture, TaskState::Complete).await;
    let mut db = stored_service(&fixture, "shop_db");
    container(&mut db.spec).hostname = "by-hand".into();
    fixture.api.update_service(UpdateService::to(db.id, db.meta.version, db.spec)).await.unwrap();
    settle(&fixture).await;
    ahead.roll_back_stack("shop", None, NO_DRY_RUN).await.unwrap();
    assert_eq!(settle(&fixture).await, ["db2"], "only the change by hand is undone");
    deploy(&fixture, release(2, 3)).await;
    assert_eq!(settle(&fixture).await, ["migrate3"], "the earlier rollback blocks nothing");
}

#[tokio::test]
async fn rollback_only_stops_a_service_that_the_files_had_stopped() {
    for (in_files, expected) in [(false, 1), (true, 0)] {
        let fixture = with_first_release().await;
        let mode = ServiceMode::Replicated { replicas: 0 };
        if in_files {
            let mut stopped = release(1, 1);
            stopped.services[2].mode = mode;
            deploy(&fixture, stopped).await;
        } else {
            let web = stored_service(&fixture, "shop_web");
            let update =
                UpdateService::to(web.id, web.meta.version, ServiceSpec { mode, ..web.spec });
            fixture.api.update_service(update).await.unwrap();
        }
        settle(&fixture).await;
        deploy(&fixture, release(1, 2)).await;
        settle(&fixture).await;
        end_migration(&fixture, TaskState::Complete).await;
        let warnings = roll_back(&fixture, None).await.unwrap().warnings.concat();
        assert_eq!(stored_service(&fixture, "shop_web").spec.mode.replicas(), Some(expected));
        assert_eq!(warnings.contains("shop_web from 1 to 0"), in_files, "{warnings}");
    }
}

#[tokio::test]
async fn optional_migration_is_awaited_but_its_failure_stops_nothing() {
    let fixture = Fixture::single_manager().await;
    for (version, expected) in [(1, &["db1", "migrate1"][..]), (2, &["migrate2"])] {
        let mut spec = release(1, version);
        spec.services[2].depends_on[0].required = false;
        deploy(&fixture, spec).await;
        assert_eq!(settle(&fixture).await, expected);
        assert_eq!(end_migration(&fixture, TaskState::Failed).await, [format!("web{version}")]);
    }
}

#[tokio::test]
async fn failure_behind_an_optional_dependency_stops_nothing() {
    let fixture = with_first_release().await;
    for version in [2, 3] {
        let mut spec = release(1, version);
        let mut front = spec.services[0].clone();
        front.name = "shop_front".into();
        container(&mut front).hostname = format!("front{version}");
        let service = "shop_web".to_owned();
        front.depends_on =
            vec![Dependency { service, condition: Healthy, restart: false, required: false }];
        spec.services.push(front);
        deploy(&fixture, spec).await;
        assert_eq!(settle(&fixture).await, [format!("migrate{version}")]);
        assert_eq!(end_migration(&fixture, TaskState::Failed).await, [format!("front{version}")]);
        assert_eq!(stored_service(&fixture, "shop_web").stage(), Stage::Blocked);
    }
}

#[tokio::test]
async fn database_waits_for_the_running_migration_unless_it_must_stop_anyway() {
    for stops_anyway in [false, true] {
        let fixture = with_second_migration_running().await;
        let request = DeployStack { spec: release(2, 2), dry_run: true, ..DeployStack::default() };
        let objections = fixture.api.deploy_stack(request).await.unwrap().objections;
        assert_eq!(
            Vec::from_iter(objections.iter().map(|objection| &objection.reason)),
            ["the migration shop_migrate.1 is running, and needs shop_db.1"]
        );
        deploy(&fixture, release(2, 2)).await;
        assert!(settle(&fixture).await.is_empty());
        let started = if stops_anyway {
            fixture.api.stop_anyway(&["shop_db".to_owned()]).await.unwrap();
            settle(&fixture).await
        } else {
            end_migration(&fixture, TaskState::Complete).await
        };
        assert_eq!(started.first().unwrap(), "db2");
    }
}
