//! Docker's API without a quorum: it gives no stale answers, and its calls reach the audit log.

use harness::docker::http::request;
use harness::{Node, Signal, wait_until};
use serde_json::Value;

use crate::docker::containers::lab_for_containers;

/// Sends each `(call, body, status)`, and asserts that the response has this HTTP status.
fn check_statuses(node: &Node, calls: &[(&str, &str, u16)]) {
    for (call, body, status) in calls {
        let response = request(node, call, body).unwrap();
        assert_eq!(response.status, *status, "{call}: {}", response.text());
    }
}

/// A line `ACTION,REQUEST,NAME` for each audit event. `NAME` is empty if it names no object.
fn audit_log(node: &Node) -> anyhow::Result<String> {
    let events = node.try_run("events --filter=type=audit --since=1h --until=0s --format=json")?;
    let lines = events.lines().map(|line| {
        let event: Value = serde_json::from_str(line).unwrap();
        let attributes = &event["Actor"]["Attributes"];
        let fields = [&event["Action"], &attributes["request"], &attributes["name"]];
        fields.map(|field| field.as_str().unwrap_or_default()).join(",")
    });
    Ok(lines.collect::<Vec<_>>().join("\n"))
}

#[test]
fn manager_without_a_quorum_gives_no_old_answers_and_keeps_its_audit_events() {
    let Some(mut lab) = lab_for_containers(&[]) else { return };
    lab.form_swarm(2, 0).unwrap();
    let first = lab.node(0);
    let second = lab.node(1);
    let overlay = r#"{"Name": "net", "Driver": "overlay"}"#;
    check_statuses(first, &[("POST /networks/create", overlay, 201)]);
    check_statuses(second, &[("GET /networks/net", "", 200)]);

    first.stop_daemon(Signal::TERM).unwrap();
    wait_until(
        "the loss of the quorum",
        || Ok(request(second, "GET /services", "")?.status == 503),
    );
    // Lookups that can concern the swarm fail with 503, such as `web.1`, which can name a task.
    // `nginx:1.2` cannot, so it gets 404. Objects of the machine remain available.
    check_statuses(
        second,
        &[
            ("GET /services/unknown", "", 503),
            ("GET /networks/net", "", 503),
            ("GET /containers/web.1/json", "", 503),
            ("GET /containers/nginx:1.2/json", "", 404),
            ("GET /networks/bridge", "", 200),
            ("GET /containers/json", "", 200),
            ("POST /volumes/create", r#"{"name": "data"}"#, 201),
            ("GET /volumes/data", "", 200),
            ("DELETE /volumes/unknown", "", 404),
        ],
    );
    let networks = request(second, "GET /networks", "").unwrap().text();
    assert!(networks.contains("bridge") && !networks.contains("overlay"));
    let info = request(second, "GET /info", "").unwrap().json().unwrap();
    assert!(info["Swarm"]["Error"].to_string().contains("leader"), "{info}");
    assert!(info["Swarm"]["Nodes"].is_null(), "{info}");
    // This causes the last audit event.
    second.ctl(&["volume", "rm", "data"]).unwrap();
    check_audit_events_survive_a_restart(first, second);
}

/// The events from the time without a quorum appear exactly once. The daemon of `first` is stopped.
fn check_audit_events_survive_a_restart(first: &Node, second: &Node) {
    second.stop_daemon(Signal::TERM).unwrap();
    // This does not wait for the daemon, which has no quorum before the other one starts.
    second.launch_daemon().unwrap();
    first.start_daemon().unwrap();
    let mut events = String::new();
    wait_until("the last audit event", || {
        events = audit_log(first)?;
        Ok(events.contains("request,Remove,data"))
    });
    // The action is `fail` for a failed call, that of the change for a changed object of the swarm,
    // and otherwise `request`.
    for expected in [
        "request,Init,",
        "request,Join,",
        "create,POST /networks/create,net",
        "request,POST /volumes/create,data",
        "fail,DELETE /volumes/{name},unknown",
    ] {
        assert_eq!(events.matches(expected).count(), 1, "{expected}: {events}");
    }
    // An event `missed` would report that audit events were lost.
    assert!(!events.contains("missed"), "{events}");
}
