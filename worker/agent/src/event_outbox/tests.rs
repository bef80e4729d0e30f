//! Events reach the leader in order, or it learns that they are lost. The outbox sends them from
//! the journal, a buffer in memory. Audit events are also in the backlog, which is saved to a file.

use futures::FutureExt as _;

use super::*;

const NOW: Timestamp = Timestamp(5_000_000_000);

/// Reports the tagging of an image, which is not an audit event, for each of these image IDs.
fn report_tags(journal: &Journal, ids: std::ops::Range<usize>) {
    for id in ids {
        journal.report(Event::local(Timestamp(1), EventKind::Image, "tag", id));
    }
}

fn ids(message: &wire::NodeEvents) -> Vec<&str> {
    message.events.iter().map(|event| &*event.id).collect()
}

#[tokio::test(start_paused = true)]
async fn events_are_sent_until_a_leader_acknowledges_them() {
    let journal = Journal::default();
    report_tags(&journal, 0..1);
    let events = NodeEvents::new(&journal);
    report_tags(&journal, 1..3);
    let mut outbox = events.lock_outbox().await;
    let first = outbox.next().await;
    assert_eq!(ids(&first), ["0", "1", "2"]);
    report_tags(&journal, 3..4);
    assert!(outbox.next().now_or_never().is_none(), "one message at a time");
    // The leader has changed before it responded, and a restarted agent opens a new session.
    drop(outbox);
    let mut outbox = events.lock_outbox().await;
    outbox.begin_session();
    let second = outbox.next().await;
    assert_eq!(second.events, first.events);
    outbox.acknowledge(first.sequence);
    assert!(outbox.next().now_or_never().is_none(), "an outdated acknowledgment is ignored");
    outbox.acknowledge(second.sequence);
    assert_eq!(ids(&outbox.next().await), ["3"]);
    drop(outbox);
    // The node leaves the swarm.
    events.forget().await;
    let mut outbox = events.lock_outbox().await;
    outbox.begin_session();
    assert!(outbox.next().now_or_never().is_none(), "another swarm receives nothing");
}

#[tokio::test(start_paused = true)]
async fn leader_learns_how_many_events_are_missing() {
    let journal = Journal::default();
    let events = NodeEvents::new(&journal);
    report_tags(&journal, 0..20_000);
    // The journal keeps the last 5,000. The backlog's report of that loss displaces a 15,001st.
    let mut outbox = events.lock_outbox().await;
    let message = outbox.next().await;
    assert_eq!((&*message.events[0].action, &*message.events[1].id), ("missed", "15001"));
    assert_eq!(message.events[0].attributes["events"], "15001");
}

fn report_audit(events: &NodeEvents, id: &str) {
    events.journal().report(Event::local(NOW, EventKind::Audit, "exec_start", id));
}

/// Acknowledges all events, checks that they arrive in order, and returns the audit events.
async fn deliver(events: &NodeEvents) -> Vec<Event> {
    let mut outbox = events.lock_outbox().await;
    let mut delivered = vec![];
    outbox.begin_session();
    while let Some(message) = outbox.next().now_or_never() {
        outbox.acknowledge(message.sequence);
        delivered.extend(message.events.into_iter().map(|event| Event::try_from(event).unwrap()));
    }
    assert!(delivered.is_sorted_by(|first, second| first.index < second.index));
    delivered.retain(|event| event.kind == EventKind::Audit);
    delivered
}

/// Like [`deliver`], with each event as `ACTION ID`, or as `ACTION` if it has no ID.
async fn deliver_as_text(events: &NodeEvents) -> Vec<String> {
    let as_text = |event: &Event| format!("{} {}", event.action, event.id).trim_end().to_owned();
    deliver(events).await.iter().map(as_text).collect()
}

#[tokio::test]
async fn unconfirmed_audit_events_survive_restarts() {
    let dir = tempfile::tempdir().unwrap();
    let start_daemon = || NodeEvents::restore(dir.path().to_owned(), NOW);
    let events = start_daemon();
    report_audit(&events, "confirmed");
    deliver(&events).await;
    report_audit(&events, "first");
    events.close().await;
    let events = start_daemon();
    report_audit(&events, "second");
    events.close().await;
    let events = start_daemon();
    assert_eq!(deliver_as_text(&events).await, ["exec_start first", "exec_start second"]);

    // The daemon crashes: the next one starts without a `close`, and reports a possible loss.
    report_audit(&events, "saved");
    let extent_of_last_save = None;
    events.save(extent_of_last_save).unwrap();
    report_audit(&events, "lost");
    let events = start_daemon();
    assert_eq!(deliver_as_text(&events).await, ["exec_start saved", "missed"]);
    report_audit(&events, "of another swarm");
    // The node leaves the swarm.
    events.forget().await;
    events.close().await;
    assert!(deliver_as_text(&start_daemon()).await.is_empty());
}

#[tokio::test]
async fn damaged_and_newer_backlogs_are_reported() {
    // The files are empty, invalid, and of a newer format: `[8, 2]` is protobuf for `version: 2`.
    // Only the newer file is kept, because a newer daemon can still read it.
    for (content, is_file_kept) in [(&[][..], false), (&[0xff], false), (&[8, 2], true)] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit");
        std::fs::write(&path, content).unwrap();
        let events = NodeEvents::restore(dir.path().to_owned(), NOW);
        assert_eq!(deliver_as_text(&events).await, ["missed"]);
        events.close().await;
        assert_eq!(std::fs::read(path).unwrap() == content, is_file_kept);
    }
}

#[tokio::test]
async fn audit_events_are_not_displaced_and_counted_beyond_their_limit() {
    let events = NodeEvents::new(&Journal::default());
    // `extent` copies new audit events from the journal, as the periodic save of a daemon does.
    let copy_to_backlog = || events.backlog.lock().extent();
    report_audit(&events, "early");
    // 10,000 ordinary events displace the audit event from the journal, which keeps 5,000.
    for _ in 0..10 {
        report_tags(&events.journal(), 0..1000);
        copy_to_backlog();
    }
    assert_eq!(deliver_as_text(&events).await, ["exec_start early"]);

    // The 2 MiB of the backlog hold 20 of these 30 events of 100 KiB.
    for _ in 0..30 {
        report_audit(&events, &"x".repeat(100 << 10));
        copy_to_backlog();
    }
    let mut delivered = deliver(&events).await;
    let missed_event = delivered.pop().unwrap();
    assert_eq!((delivered.len(), missed_event.attribute("events")), (20, "10"));
    assert_eq!(missed_event.attribute("cause"), CAUSE_NO_MANAGER);
}
