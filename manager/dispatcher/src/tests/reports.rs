//! Reports of agents and their effects. `Agent::report` takes a sequence number, which the
//! acknowledgment repeats, and pairs of a task number and a state.

use std::sync::Arc;

use parking_lot::Mutex;
use proto::dispatcher::{self as wire, agent_message, manager_message};
use store::testing::LocalProposer;
use store::{Action, LoopMonitor, Store};
use tonic::Code;
use types::node::{NodeDescription, NodeState, NodeStatus};
use types::{System, TaskId, TaskState, TaskStatus, Timestamp};

use super::fixture::{Agent, Fixture, GatedProposer, status, task};
use crate::writer::Writer;

/// Node 1 has the tasks 1 (assigned) and 2 (running); node 2 has task 3 (assigned).
async fn with_tasks() -> Fixture {
    let fixture = Fixture::leading(&[(1, NodeState::Unknown), (2, NodeState::Unknown)]).await;
    let tasks = [
        task(1, 1, TaskState::Assigned),
        task(2, 1, TaskState::Running),
        task(3, 2, TaskState::Assigned),
    ];
    fixture.propose(tasks.map(|task| Action::Create(task.into())).to_vec()).await;
    fixture
}

fn state_of(fixture: &Fixture, number: u128) -> TaskState {
    fixture.store.state().task(TaskId::from_number(number)).unwrap().status.state
}

#[tokio::test]
async fn reports_are_stored_before_they_are_acknowledged() {
    let mut fixture = with_tasks().await;
    let mut agent = fixture.register(1).await.unwrap();
    // Task 99 stands for one that was deleted while the report was in transit.
    agent
        .report(7, &[(1, TaskState::Running), (2, TaskState::Starting), (99, TaskState::Failed)])
        .await;
    assert_eq!(agent.ack().await, 7);
    assert_eq!(state_of(&fixture, 1), TaskState::Running);
    assert_eq!(state_of(&fixture, 2), TaskState::Running, "a lower state is ignored");
    let stored = fixture.store.state();
    assert!(stored.task(TaskId::from_number(1)).unwrap().status.applied_at.is_set());

    agent.report(8, &[(1, TaskState::Running)]).await;
    assert_eq!(agent.ack().await, 8);
    let version_after = fixture.store.state().version();
    assert_eq!(version_after, stored.version(), "known statuses need no transaction");
}

#[tokio::test]
async fn ended_task_keeps_its_end() {
    let mut fixture = with_tasks().await;
    let mut agent = fixture.register(1).await.unwrap();
    let mut stored = vec![];
    for second in 1..=3 {
        let rejected =
            TaskStatus { timestamp: Timestamp::from_secs(second), ..status(TaskState::Rejected) };
        let report = wire::TaskReport {
            task_id: TaskId::from_number(1).to_string(),
            status: Some((&rejected).into()),
        };
        let batch = wire::StatusBatch { sequence: second, reports: vec![report] };
        agent.send(agent_message::Message::Statuses(batch)).await;
        agent.ack().await;
        let state = fixture.store.state();
        stored.push(state.task(TaskId::from_number(1)).unwrap().status.clone());
    }
    assert_eq!(stored[0].timestamp, Timestamp::from_secs(1));
    assert!(stored.iter().all(|status| *status == stored[0]), "{stored:?}");
}

#[tokio::test]
async fn nodes_report_only_their_tasks_and_agent_states() {
    // Only managers can set these states.
    for state in [TaskState::Orphaned, TaskState::Assigned] {
        let mut fixture = with_tasks().await;
        let mut agent = fixture.register(1).await.unwrap();
        agent.report(1, &[(1, TaskState::Accepted), (1, state)]).await;
        assert_eq!(agent.end().await.unwrap_err().code(), Code::InvalidArgument, "{state:?}");
        assert_eq!(state_of(&fixture, 3), TaskState::Assigned);
        assert_eq!(state_of(&fixture, 1), TaskState::Assigned, "the whole batch is rejected");
    }
}

#[tokio::test]
async fn reports_on_tasks_of_other_nodes_are_dropped() {
    let mut fixture = with_tasks().await;
    let mut agent = fixture.register(1).await.unwrap();
    agent.report(1, &[(3, TaskState::Failed), (1, TaskState::Accepted)]).await;
    assert_eq!(agent.ack().await, 1);
    assert_eq!(state_of(&fixture, 3), TaskState::Assigned);
    assert_eq!(state_of(&fixture, 1), TaskState::Accepted);
}

#[tokio::test]
async fn long_texts_are_truncated() {
    let mut fixture = with_tasks().await;
    let mut agent = fixture.register(1).await.unwrap();
    let mut long = status(TaskState::Failed);
    long.err = "é".repeat(100_000);
    let report = wire::TaskReport {
        task_id: TaskId::from_number(1).to_string(),
        status: Some((&long).into()),
    };
    let batch = wire::StatusBatch { sequence: 1, reports: vec![report] };
    agent.send(agent_message::Message::Statuses(batch)).await;
    agent.ack().await;
    let stored = fixture.store.state();
    let err = &stored.task(TaskId::from_number(1)).unwrap().status.err;
    assert!(err.len() < 3000 && err.ends_with('…'));
}

#[tokio::test]
async fn reports_received_during_a_transaction_are_combined() {
    let store = Store::new();
    let proposer = Arc::new(GatedProposer {
        inner: Arc::new(LocalProposer::new(store)),
        gate: tokio::sync::Semaphore::new(0),
        sizes: Mutex::default(),
    });
    let (writer, queue) = Writer::new();
    let writing = queue.commit_all(proposer.clone(), System::host(), LoopMonitor::default());
    let action =
        |task| Action::TaskDesired { task: TaskId::from_number(task), desired: TaskState::Remove };
    let requesting = async {
        let mut written = vec![writer.write(vec![action(0)]).await];
        // Waits until the first transaction is blocked at the gate.
        while proposer.sizes.lock().is_empty() {
            tokio::task::yield_now().await;
        }
        for number in 1..=10 {
            written.push(writer.write(vec![action(number); 30]).await);
        }
        proposer.gate.add_permits(10);
        for written in written {
            written.await.unwrap().unwrap();
        }
        drop(writer);
    };
    tokio::join!(writing, requesting);
    // After the first write, 7 writes of 30 actions exceed the limit of 200 per transaction and are
    // split. The other 3 form the last transaction.
    assert_eq!(*proposer.sizes.lock(), [1, 200, 10, 90]);
}

#[tokio::test]
async fn many_node_descriptions_are_split_into_transactions() {
    let largest = crate::description::DESCRIPTION_BYTES_MAX;
    let proposer = Arc::new(GatedProposer {
        inner: Arc::new(LocalProposer::new(Store::new())),
        gate: tokio::sync::Semaphore::new(100),
        sizes: Mutex::default(),
    });
    let (writer, queue) = Writer::new();
    let description = Action::NodeStatus {
        node: types::NodeId::from_number(1),
        status: NodeStatus::default(),
        description: Some(NodeDescription::default()),
    };
    let written = writer.write(vec![description; 50]).await;
    drop(writer);
    queue.commit_all(proposer.clone(), System::host(), LoopMonitor::default()).await;
    written.await.unwrap().unwrap();
    let sizes = proposer.sizes.lock().clone();
    assert_eq!(sizes, [10; 5], "a description counts as 20 of the 200 actions");
    // Even the largest descriptions leave an eighth of a transaction for other data.
    assert!(sizes[0] * largest < store::TRANSACTION_BYTES_MAX / 8 * 7);
}

#[tokio::test(start_paused = true)]
async fn description_that_undoes_a_queued_one_is_stored() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let agent = fixture.register(1).await.unwrap();
    for hostnames in [&["first"][..], &["second", "first"]] {
        let before = fixture.store.state().version().index;
        for hostname in hostnames {
            let description =
                NodeDescription { hostname: (*hostname).to_owned(), ..NodeDescription::default() };
            agent.send(agent_message::Message::Description((&description).into())).await;
        }
        let is_stored = |fixture: &Fixture| {
            let state = fixture.store.state();
            let node = state.node(types::NodeId::from_number(1));
            state.version().index > before && node.is_some_and(|node| node.hostname() == "first")
        };
        fixture.wait_until(is_stored).await;
    }
}

/// Sends one description for each number, which becomes part of the hostname.
async fn describe(agent: &Agent, numbers: std::ops::RangeInclusive<u32>) {
    for number in numbers {
        let description =
            NodeDescription { hostname: format!("host{number}"), ..NodeDescription::default() };
        agent.send(agent_message::Message::Description((&description).into())).await;
    }
}

fn stored_hostname(fixture: &Fixture) -> String {
    fixture.store.state().node(types::NodeId::from_number(1)).unwrap().hostname()
}

#[tokio::test(start_paused = true)]
async fn burst_of_descriptions_delays_nothing_else_and_ends_with_the_newest() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut agent = fixture.register(1).await.unwrap();
    // A node may send one description per 250 ms, and be 5 s ahead.
    describe(&agent, 1..=100).await;
    agent.heartbeat().await;
    while !matches!(agent.receive().await.unwrap().unwrap(), manager_message::Message::Heartbeat(_))
    {
    }
    fixture.wait_until(|fixture| stored_hostname(fixture) == "host21").await;

    let start = tokio::time::Instant::now();
    let before = fixture.store.state().version().index;
    fixture.wait_until(|fixture| stored_hostname(fixture) == "host100").await;
    assert!((200..300).contains(&start.elapsed().as_millis()), "{:?}", start.elapsed());
    assert_eq!(fixture.store.state().version().index - before, 1);
}

#[tokio::test(start_paused = true)]
async fn waiting_description_is_stored_when_the_daemon_stops() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let agent = fixture.register(1).await.unwrap();
    describe(&agent, 1..=30).await;
    agent.send(agent_message::Message::Disconnect(wire::Disconnect { leaving: false })).await;
    fixture.wait_until(|fixture| stored_hostname(fixture) == "host30").await;
}
