//! Connecting to managers, losing them, and restarts.
//!
//! Tests identify tasks by numbers, and managers by addresses such as `m1`, which `Node::start`
//! takes. Dropping a session closes it, and `accept_session` fails if the agent opens none. The
//! fake machine records the agent's requests, such as "wait 1" while task 1 runs.

use std::time::Duration;

use proto::dispatcher::{self as wire, agent_message, assignments::Kind, manager_message};
use types::{NodeId, Task, TaskId, TaskState, Timestamp};

use super::manager::{Manager, NODE_NUMBER, Network, Node, Role, Session, start_in_session};
use super::task;
use crate::Announcement;

fn task_assigned_at(number: u128, index: u64) -> Task {
    let mut task = task(number);
    task.meta.version.index = index;
    task
}

/// Answers heartbeats for this time, in which the agent must send nothing else and stay connected.
async fn assert_quiet_for(session: &mut Session, time: Duration) {
    let received = tokio::time::timeout(time, session.receive()).await;
    assert!(received.is_err(), "{received:?}");
}

#[tokio::test]
async fn restarted_agent_resumes_containers() {
    let (mut manager, mut node, mut session) = start_in_session().await;
    session.assign_all(&[task(1)]).await;
    let running = session.wait_for_state(1, TaskState::Running).await;
    node.machine.take_requests();

    let (message, ()) = tokio::join!(session.receive(), node.stop());
    assert!(matches!(message, Some(agent_message::Message::Disconnect(_))), "{message:?}");
    drop(session);
    // Without managers the task still runs.
    node.start(&[]);
    node.until(|node| node.machine.take_requests() == ["wait 1"]).await;
    let exit_code = 5;
    node.machine.exit(1, exit_code);
    node.stop_after_record(1, TaskState::Failed).await;

    node.start(&["m1"]);
    let mut session = manager.accept_session().await;
    let mut known = task(1);
    known.status = running;
    session.assign_all(&[known]).await;
    let status = session.wait_for_state(1, TaskState::Failed).await;
    assert_eq!(status.err, "task: non-zero exit (5)", "an exit without a session is reported");
    assert!(node.machine.take_requests().is_empty());
}

#[tokio::test]
async fn killed_agent_resumes_containers() {
    let (mut manager, mut node, mut session) = start_in_session().await;
    session.assign_all(&[task(1), task(2)]).await;
    session.wait_for_state(2, TaskState::Running).await;
    node.kill().await;
    drop(session);
    node.machine.take_requests();
    node.start(&["m1"]);
    let mut session = manager.accept_session().await;
    session.assign_all(&[task(1), task(2), task(3)]).await;
    session.wait_for_state(3, TaskState::Running).await;
    let requests = node.machine.take_requests();
    let is_stop_or_removal =
        |request: &String| request.starts_with("shutdown") || request.starts_with("remove");
    assert!(!requests.iter().any(is_stop_or_removal));
    assert!(node.machine.has_container(1) && node.machine.has_container(2));
}

/// In a recovery, one manager replaces all others, which can still run.
#[tokio::test]
async fn agent_follows_the_managers_of_the_last_recovery() {
    let network = Network::default();
    let mut old = Manager::start(&network, "m1");
    let mut new = Manager::start(&network, "m2");
    let recovered_at = Timestamp(5);
    new.recovered_at = recovered_at.0;
    let mut node = Node::new(&network);
    node.start(&["m1"]);
    let mut session = old.accept_session().await;
    session.assign_all(&[task(1)]).await;
    session.wait_for_state(1, TaskState::Running).await;
    let announcement = Announcement { recovered_at, managers: [(2, "m2".to_owned())].into() };
    node.announcements.send_replace(announcement);
    let session = new.accept_session().await;
    assert!(node.machine.has_container(1), "the task keeps running");

    // The agent refuses the replaced manager: it opens a second session although the first is open.
    drop(session);
    drop(new);
    let _refused = old.accept_session().await;
    old.accept_session().await;
    assert_eq!(node.announcements.borrow().recovered_at, recovered_at);
}

/// Managers that were restored from an old copy do not know the latest tasks.
#[tokio::test]
async fn assignments_from_an_old_state_remove_no_task() {
    let (mut manager, mut node, mut session) = start_in_session().await;
    let old = task_assigned_at(1, 10);
    let new = task_assigned_at(2, 30);
    session.version = 30;
    session.assign_all(&[old.clone(), new]).await;
    session.wait_for_state(2, TaskState::Running).await;
    // The restart shows that the records on disk contain the store index of each task.
    node.kill().await;
    drop(session);
    node.start(&["m1"]);

    // Task 2, assigned at index 30, is in neither set. Only that from a later index removes it.
    for (version, is_kept) in [(20, true), (40, false)] {
        let mut session = manager.accept_session().await;
        node.machine.take_requests();
        session.version = version;
        // A new task, numbered after the version, shows when the agent has applied the set.
        let next = task_assigned_at(u128::from(version), version);
        session.assign_all(&[old.clone(), next]).await;
        session.wait_for_state(version.into(), TaskState::Running).await;
        if !is_kept {
            node.until(|node| !node.machine.has_container(2)).await;
        }
        assert_eq!(node.machine.has_container(2), is_kept, "version {version}");
        assert!(node.machine.has_container(1));
    }
}

/// The remaining manager may not know tasks that the lost ones have assigned.
#[tokio::test]
async fn assignments_after_a_recovery_replace_earlier_ones() {
    let (mut manager, node, mut session) = start_in_session().await;
    // For simplicity, a store index is also the time of its change.
    let assigned_at = |number, index| {
        let mut task = task_assigned_at(number, index);
        task.meta.updated_at = Timestamp(index);
        task
    };
    let known = assigned_at(1, 10);
    let lost = assigned_at(2, 30);
    session.version = 30;
    session.assign_all(&[known.clone(), lost]).await;
    session.wait_for_state(2, TaskState::Running).await;
    drop(session);

    // The state is older than task 2, but the recovery is later, so the task is removed.
    manager.recovered_at = 40;
    let mut session = manager.accept_session().await;
    session.version = 20;
    session.assign_all(&[known]).await;
    node.until(|node| !node.machine.has_container(2)).await;
    assert!(node.machine.has_container(1));
}

#[tokio::test]
async fn unacknowledged_statuses_are_reported_again() {
    let (mut manager, node, mut session) = start_in_session().await;
    session.assign_all(&[task(1)]).await;
    let (_unacknowledged, first_reports) = session.batch().await;
    let (reported_task, _) = first_reports[0];
    assert_eq!(reported_task, TaskId::from_number(1));
    node.until_request("wait 1").await;
    drop(session);

    let mut session = manager.accept_session().await;
    let (sequence, resent) = session.batch().await;
    let (_, resent_status) = &resent[0];
    assert_eq!(resent_status.state, TaskState::Running, "the latest status replaces the first");
    session.acknowledge(sequence).await;
    // The manager stored the status with its own timestamp: nothing is left to report.
    let mut stored = task(1);
    stored.status = resent_status.clone();
    stored.status.applied_at = Timestamp(9);
    session.assign_all(&[stored, task(2)]).await;
    let (_, reports) = session.batch().await;
    assert!(reports.iter().all(|(id, _)| *id == TaskId::from_number(2)), "{reports:?}");
}

#[tokio::test]
async fn agents_are_redirected_to_the_leader() {
    let network = Network::default();
    let first = Manager::start(&network, "m1");
    let mut second = Manager::start(&network, "m2");
    first.role.send_replace(Role::FollowerOf("m2"));
    let mut node = Node::new(&network);
    node.start(&["m1"]);
    second.accept_session().await;
}

#[tokio::test]
async fn agents_connect_to_new_leader_immediately() {
    let network = Network::default();
    let mut managers = ["m1", "m2", "m3"].map(|addr| Manager::start(&network, addr));
    for follower in &managers[1..] {
        follower.role.send_replace(Role::FollowerOf("m1"));
    }
    let mut node = Node::new(&network);
    node.start(&["m1", "m2", "m3"]);
    let session = managers[0].accept_session().await;
    // The leader is gone, and there is no leader for a while. The paused clock only advances while
    // everything waits, so the measured time is the agent's own.
    tokio::time::pause();
    for manager in &managers {
        manager.role.send_replace(Role::WithoutLeader);
    }
    drop(session);
    network.dialed.lock().clear();
    let election_time = Duration::from_millis(700);
    tokio::time::sleep(election_time).await;
    managers[2].role.send_replace(Role::Leader);
    let elected = tokio::time::Instant::now();
    managers[2].accept_session().await;
    let took = elected.elapsed();
    assert!(took < Duration::from_millis(300), "each manager's turn takes about 40 ms: {took:?}");
    assert_eq!(network.dialed.lock().len(), 3, "each manager needs only one handshake");
}

#[tokio::test(start_paused = true)]
async fn unresponsive_manager_is_replaced() {
    let network = Network::default();
    let mut first = Manager::start(&network, "m1");
    let mut second = Manager::start(&network, "m2");
    second.role.send_replace(Role::FollowerOf("m1"));
    let mut node = Node::new(&network);
    node.start(&["m1", "m2"]);
    let mut session = first.accept_session().await;
    assert_quiet_for(&mut session, Duration::from_secs(30)).await;
    session.ignore_heartbeats();
    first.role.send_replace(Role::FollowerOf("m2"));
    second.role.send_replace(Role::Leader);
    let silent_since = tokio::time::Instant::now();
    tokio::select! {
        _ = second.accept_session() => {}
        message = session.receive() => assert!(message.is_none(), "{message:?}"),
    }
    // The agent gives up after two heartbeat periods of one second. The rest is a margin.
    assert!(silent_since.elapsed() < Duration::from_secs(4), "{:?}", silent_since.elapsed());
}

/// A jump of the clock simulates the suspension. If it ended the session, overloaded nodes would
/// reconnect all the time, which increases the load.
#[tokio::test(start_paused = true)]
async fn suspended_agent_keeps_its_session() {
    let (_manager, _node, mut session) = start_in_session().await;
    for _suspension in 0..3 {
        tokio::time::advance(Duration::from_secs(30)).await;
        assert_quiet_for(&mut session, Duration::from_secs(5)).await;
    }
}

#[tokio::test]
async fn non_consecutive_assignment_set_reopens_session() {
    let (mut manager, _node, mut session) = start_in_session().await;
    session.assign_all(&[]).await;
    let unknown_predecessor = 77;
    session.assign(Kind::Incremental, unknown_predecessor, vec![]).await;
    let mut session = manager.accept_session().await;
    session.assign_all(&[task(1)]).await;
    session.wait_for_state(1, TaskState::Running).await;
}

#[tokio::test]
async fn notices_are_published_and_name_the_next_managers() {
    let network = Network::default();
    let mut first = Manager::start(&network, "m1");
    let mut second = Manager::start(&network, "m2");
    let mut node = Node::new(&network);
    node.start(&["m1"]);
    let session = first.accept_session().await;
    let message = wire::NodeNotice {
        node: Some(proto::objects::Node {
            id: NodeId::from_number(NODE_NUMBER).to_string(),
            spec: Some(Default::default()),
            status: Some(Default::default()),
            ..Default::default()
        }),
        managers: vec!["m2".to_owned()],
        root_bundle_pem: "roots".to_owned(),
        locked: true,
        ..Default::default()
    };
    session.send(manager_message::Message::Node(message)).await;
    node.until(|node| node.notices.borrow().is_some()).await;
    let notice = node.notices.borrow().clone().unwrap();
    assert_eq!(notice.root_bundle_pem, "roots");
    assert!(notice.is_locked);
    assert_eq!(notice.node.id, NodeId::from_number(NODE_NUMBER));
    drop(session);
    second.accept_session().await;
}

#[tokio::test(start_paused = true)]
async fn changed_node_description_is_reported() {
    let (_manager, node, mut session) = start_in_session().await;
    node.machine.description.lock().hostname = "renamed".to_owned();
    match session.receive().await {
        Some(agent_message::Message::Description(described)) => {
            assert_eq!(described.hostname, "renamed");
        }
        other => panic!("expected a description, got {other:?}"),
    }
}

impl Node {
    /// Stops the agent after the record on disk has this state.
    async fn stop_after_record(&mut self, number: u128, state: TaskState) {
        use prost::Message;
        self.until(|node| {
            let bytes = std::fs::read(node.record_path(number)).unwrap();
            let record = wire::TaskRecord::decode(bytes.as_slice()).unwrap();
            record.task.unwrap().status.unwrap().state == u32::from(state.number())
        })
        .await;
        self.stop().await;
    }
}
