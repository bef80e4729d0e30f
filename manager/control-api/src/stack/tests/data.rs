//! Tests for the managers' steps in a rollback with data.

use types::deployment::data::{DataProgress, DataRollback};
use types::deployment::{Outcome, ReturnedVolume};

use super::history::run_step;
use super::*;

fn volume(name: &str) -> ReturnedVolume {
    ReturnedVolume {
        name: name.to_owned(),
        node: Some(NodeId::MIN),
        saved_at: types::Timestamp(1),
        source: "3f9a1c2e0000".to_owned(),
        service: String::new(),
        slot: 0,
    }
}

fn dry_run(to: Option<u64>) -> ReturnData {
    ReturnData { stack: "shop".to_owned(), to, dry_run: true, ..ReturnData::default() }
}

async fn stop(fixture: &Fixture, to: Option<u64>) -> Result<DataRollback, Error> {
    let present = fixture.api.stop_for_data(dry_run(to)).await?.present;
    let request =
        ReturnData { dry_run: false, present, volumes: vec![volume("data")], ..dry_run(to) };
    fixture.api.stop_for_data(request).await
}

/// Knows the steps of [`run_step`], and `stop` and `data`, which begin and complete a return.
async fn after(steps: &str) -> Fixture {
    let fixture = Fixture::single_manager().await;
    for step in steps.split(' ') {
        if step != "stop" && step != "data" {
            Box::pin(run_step(&fixture, step)).await.unwrap();
            continue;
        }
        let stopped = Box::pin(stop(&fixture, None)).await.unwrap();
        if step == "data" {
            fixture.api.start_after_data("shop", stopped.present).await.unwrap();
        }
    }
    fixture
}

#[tokio::test]
async fn data_follows_the_program_and_a_repetition_goes_no_further() {
    use DataProgress::{Planned, Started, Stopped};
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
        ("v3 ok stop", Some(1), (1, Planned)),
        ("v3 ok stop back ok", None, (2, Planned)),
        ("v3 ok data", None, (2, Started)),
        ("v3 ok data ok", None, (2, Started)),
        ("v3 ok data ok", Some(1), (1, Planned)),
        ("v3 ok data ok v4 fails", None, (4, Planned)),
        ("v3 ok data ok v4 fails back ok", None, (4, Planned)),
    ] {
        let fixture = Box::pin(after(&format!("v1 ok v2 ok {steps}"))).await;
        let found = fixture.api.stop_for_data(dry_run(to)).await.unwrap();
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

    fixture.api.start_after_data("shop", 2).await.expect_err("another deployment is present");
    for _ in 0..2 {
        fixture.api.start_after_data("shop", 3).await.unwrap();
        assert_eq!((db().is_stopped, db().fallback()), (false, None));
    }
}

#[tokio::test]
async fn invalid_or_outdated_request_stops_nothing() {
    let fixture = Box::pin(after("v1 ok v2 ok")).await;
    for (present, volumes, expected) in [
        (1, vec![volume("data")], "another deployment"),
        (2, vec![], "1 to 500 volumes"),
        (2, vec![volume("../data")], "the name of a volume"),
    ] {
        let request = ReturnData { dry_run: false, present, volumes, ..dry_run(None) };
        let error = fixture.api.stop_for_data(request).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
        assert!(!stored_service(&fixture, "shop_db").is_stopped);
    }
}

#[tokio::test]
async fn copies_suit_the_target_until_a_deployment_fails() {
    for (steps, expected) in
        [("v2 ok", 1), ("v2 ok v3 ok v4 ok", 3), ("v2 ok v3 fails v4 ok v5", 2)]
    {
        let fixture = Box::pin(after(&format!("v1 ok {steps}"))).await;
        let found = fixture.api.stop_for_data(dry_run(Some(1))).await.unwrap();
        assert_eq!(found.suitable.len(), expected, "{steps}");
    }
}
