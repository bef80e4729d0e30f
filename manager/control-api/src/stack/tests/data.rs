//! Tests for the managers' steps in a rollback with data.

use store::{PlanContext, Planner as _};
use types::deployment::data::{DataProgress, DataRollback};
use types::deployment::{Outcome, ReturnedVolume};
use types::node::NodeState;
use types::volume_move::{MoveReport, MoveStep};

use super::history::run_step;
use super::*;
use crate::testing::node_id;

pub(super) fn volume(name: &str) -> ReturnedVolume {
    ReturnedVolume {
        original: None,
        name: name.to_owned(),
        node: Some(node_id("n1")),
        saved_at: types::Timestamp(1),
        source: "3f9a1c2e0000".to_owned(),
        service: String::new(),
        slot: 0,
    }
}

/// A request with an attempt that no stored move has.
fn dry_run(to: Option<u64>) -> ReturnData {
    let attempt = u64::MAX;
    ReturnData { stack: "shop".to_owned(), to, dry_run: true, attempt, ..ReturnData::default() }
}

/// Begins a return of a volume on each node. Its attempt is the number of the present deployment.
async fn begin(fixture: &Fixture) -> Result<DataRollback, Error> {
    let present = fixture.api.return_data(dry_run(None)).await?.present;
    let volumes =
        vec![volume("data"), ReturnedVolume { node: Some(node_id("n2")), ..volume("files") }];
    let request =
        ReturnData { dry_run: false, present, attempt: present, volumes, ..dry_run(None) };
    fixture.api.return_data(request).await
}

/// Lets a node report a step for all moves, and the leader react to that.
async fn report(fixture: &Fixture, hostname: &str, step: MoveStep) {
    let state = fixture.store.state();
    let mut node = types::Node::clone(state.node(node_id(hostname)).unwrap());
    let reports = state.volume_moves().iter().map(|moving| MoveReport {
        id: moving.id,
        step,
        error: "no entry".to_owned(),
        ..MoveReport::default()
    });
    node.description.as_mut().unwrap().volume_moves = reports.collect();
    node.status.state = NodeState::Ready;
    fixture.commit(Action::Update(node.into())).await;
    StackStopper::new(&fixture.api, fixture.api.proposer.clone()).step().await.unwrap();
}

async fn run_mover(fixture: &Fixture) {
    let state = fixture.store.state();
    let ids = &mut types::id::OsRandom;
    let mut context = PlanContext { state: &state, now: types::Timestamp::now(), ids };
    for actions in scheduler::VolumeMover::default().plan(&mut context).transactions {
        fixture.api.proposer.propose(actions).await.unwrap();
    }
}

/// Knows the steps of [`run_step`], and `copy`, `stop` and `data`, which take a return that far.
async fn after(steps: &str) -> Fixture {
    let fixture = Fixture::manager_with_workers(1).await;
    for step in steps.split(' ') {
        if !["copy", "stop", "data"].contains(&step) {
            Box::pin(run_step(&fixture, step)).await.unwrap();
            run_mover(&fixture).await;
            continue;
        }
        Box::pin(begin(&fixture)).await.unwrap();
        for hostname in ["n1", "n2"].into_iter().filter(|_| step != "copy") {
            report(&fixture, hostname, MoveStep::Verified).await;
        }
        if step == "data" {
            run_mover(&fixture).await;
        }
    }
    fixture
}

#[tokio::test]
async fn data_follows_the_program_and_a_repetition_goes_no_further() {
    use DataProgress::{Copying, Planned, Started, Stopped};
    for (steps, to, expected) in [
        ("v3 ok", None, (2, Planned)),
        ("v3 fails v4 fails", None, (2, Planned)),
        ("v3 ok back fails", None, (2, Planned)),
        ("v3 ok back ok", None, (2, Planned)),
        ("v3 ok back ok back ok", None, (1, Planned)),
        ("v3 ok back ok v4 ok back ok", None, (4, Planned)),
        ("v3 ok hand:v4 ok", None, (3, Planned)),
        ("v3 ok stop", None, (2, Stopped)),
        ("v3 ok stop", Some(2), (2, Stopped)),
        ("v3 ok copy", None, (2, Copying)),
        ("v3 ok stop back ok", None, (2, Planned)),
        ("v3 ok data", None, (2, Started)),
        ("v3 ok data ok", None, (2, Started)),
        ("v3 ok data ok", Some(1), (1, Planned)),
        ("v3 ok data ok", Some(2), (2, Planned)),
        ("v3 ok data ok v4 fails", None, (4, Planned)),
        ("v3 ok data ok v4 fails back ok", None, (4, Planned)),
    ] {
        let fixture = Box::pin(after(&format!("v1 ok v2 ok {steps}"))).await;
        let found = fixture.api.return_data(dry_run(to)).await.unwrap();
        assert_eq!((found.data.target, found.progress), expected, "{steps}");
    }
}

#[tokio::test]
async fn stopped_stack_keeps_its_scale_and_cannot_fall_back_to_the_later_version() {
    let fixture = Box::pin(after("v1 ok v2 ok stop")).await;
    let db = || stored_service(&fixture, "shop_db");
    assert_eq!(db().spec.task.container.hostname, "v1");
    assert!(db().is_stopped && stored_service(&fixture, "shop_web").is_stopped);
    assert_eq!((db().spec.mode.replicas(), db().fallback()), (Some(1), None));
    let last = fixture.api.stack_history("shop").unwrap().pop().unwrap();
    assert_eq!((last.number, last.outcome, last.returns_data), (3, Outcome::Unfinished, true));
    let refusal = try_deploy(&fixture, shop(&fixture, "a", "1"), Unlisted::Keep).await.unwrap_err();
    assert!(refusal.to_string().contains("swarmctl rollback --data shop"), "{refusal}");

    run_mover(&fixture).await;
    assert_eq!((db().is_stopped, db().fallback()), (false, None));
}

#[tokio::test]
async fn stack_only_stops_when_all_nodes_are_prepared_and_one_failure_cancels_all() {
    let fixture = Box::pin(after("v1 ok v2 ok copy")).await;
    report(&fixture, "n1", MoveStep::Verified).await;
    report(&fixture, "n2", MoveStep::Failed).await;
    run_mover(&fixture).await;
    let db = stored_service(&fixture, "shop_db");
    assert!(!db.is_stopped && db.spec.task.container.hostname == "v2");
    assert!(fixture.store.state().volume_moves().iter().all(|moving| moving.phase.is_decided()));
    let own = ReturnData { attempt: 2, ..dry_run(None) };
    let error = fixture.api.return_data(own).await.unwrap_err().to_string();
    assert!(error.contains("stays as it is: node n2: no entry"), "{error}");
    assert_eq!(fixture.api.list_volumes().failed_returns["shop"], "node n2: no entry");
}

#[tokio::test]
async fn deployment_during_the_copies_cancels_the_return() {
    let fixture = Box::pin(after("v1 ok v2 ok copy v3")).await;
    for hostname in ["n1", "n2"] {
        report(&fixture, hostname, MoveStep::Verified).await;
    }
    let db = stored_service(&fixture, "shop_db");
    assert!(!db.is_stopped && db.spec.task.container.hostname == "v3");
}

#[tokio::test]
async fn invalid_or_outdated_request_stops_nothing() {
    let fixture = Box::pin(after("v1 ok v2 ok")).await;
    for (present, volumes, expected) in [
        (1, vec![volume("data")], "another deployment"),
        (2, vec![], "at least one"),
        (2, vec![volume("../data")], "the name of a volume"),
        (2, vec![volume("/etc")], "a path with data"),
    ] {
        let request = ReturnData { dry_run: false, present, volumes, ..dry_run(None) };
        let error = fixture.api.return_data(request).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert_eq!(fixture.store.state().volume_moves(), []);
    }
}

#[tokio::test]
async fn copies_suit_the_target_until_a_deployment_fails() {
    for (steps, expected) in
        [("v2 ok", 1), ("v2 ok v3 ok v4 ok", 3), ("v2 ok v3 fails v4 ok v5", 2)]
    {
        let fixture = Box::pin(after(&format!("v1 ok {steps}"))).await;
        let found = fixture.api.return_data(dry_run(Some(1))).await.unwrap();
        assert_eq!(found.suitable.len(), expected, "{steps}");
    }
}
