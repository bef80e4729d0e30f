//! The order of the services in a drain and in a rollback.

use types::service::labels::STOP_ANYWAY;

use super::*;

async fn drain(fixture: &Fixture) {
    let node = fixture.api.get_node("n1").unwrap().node;
    let labels = [(STOP_ANYWAY.to_owned(), String::new())].into();
    let spec = NodeSpec { availability: Availability::Drain, labels, ..node.spec.clone() };
    fixture.api.update_node(node.id, node.meta.version, spec).await.unwrap();
}

/// Plans once, and returns the running tasks that are meant to continue.
async fn remaining(fixture: &Fixture) -> Vec<String> {
    let state = fixture.store.state();
    let mut orchestrator = Orchestrator::default();
    orchestrator.resync(&state);
    let system = &fixture.api.system;
    let context = &mut PlanContext { state: &state, now: system.now(), ids: &mut system.random() };
    for action in orchestrator.plan(context).transactions.concat() {
        fixture.commit(action).await;
    }
    let state = fixture.store.state();
    let kept = state.tasks().filter(|task| task.is_runnable() && is_running(task));
    Vec::from_iter(BTreeSet::from_iter(kept.map(|task| task.spec.container.hostname.clone())))
}

fn is_running(task: &Task) -> bool {
    task.status.state == TaskState::Running
}

async fn end_stopping_tasks(fixture: &Fixture) {
    let state = fixture.store.state();
    for task in state.tasks().filter(|task| !task.is_runnable() && is_running(task)) {
        fixture.commit(report(task, TaskState::Shutdown)).await;
    }
}

#[tokio::test]
async fn drain_keeps_a_migration_and_its_database_until_it_ends() {
    let fixture = with_second_migration_running().await;
    let node = fixture.api.get_node("n1").unwrap().node;
    let spec = NodeSpec { availability: Availability::Drain, ..node.spec.clone() };
    let plan = fixture.api.plan_node_update("n1", spec, crate::DrainedVolumes::Stay).await.unwrap();
    let awaited = plan.objections.iter().filter(|found| found.kind == ObjectionKind::Migration);
    assert_eq!(Vec::from_iter(awaited.map(|found| &found.service)), ["shop_db", "shop_migrate"]);

    drain(&fixture).await;
    assert_eq!(remaining(&fixture).await, ["db1", "migrate2"]);
    end_stopping_tasks(&fixture).await;
    assert_eq!(remaining(&fixture).await, ["db1", "migrate2"]);
    let state = fixture.store.state();
    let migration = state.migrating_tasks(&stored_service(&fixture, "shop_migrate"))[0];
    fixture.commit(report(migration, TaskState::Complete)).await;
    assert_eq!(remaining(&fixture).await, [""; 0]);
}

#[tokio::test]
async fn drain_stops_a_database_after_its_indirect_dependents() {
    let fixture = with_first_release().await;
    drain(&fixture).await;
    assert_eq!(remaining(&fixture).await, ["db1"]);
    assert_eq!(remaining(&fixture).await, ["db1"], "the web server has not ended yet");
    end_stopping_tasks(&fixture).await;
    assert_eq!(remaining(&fixture).await, [""; 0]);
}

#[tokio::test]
async fn rollback_returns_a_database_before_its_dependents() {
    let fixture = with_first_release().await;
    deploy(&fixture, release(2, 2)).await;
    settle(&fixture).await;
    assert_eq!(end_migration(&fixture, TaskState::Complete).await, ["web2"]);
    roll_back(&fixture, Some(1)).await.unwrap();
    assert_eq!(remaining(&fixture).await, ["web2"]);
    assert_eq!(settle(&fixture).await, ["db1", "web1"]);
}
