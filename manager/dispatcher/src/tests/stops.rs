//! A task stops after the other nodes have removed it from their load balancers.

use std::time::Duration;

use proto::dispatcher::assignment_change::Change;
use proto::dispatcher::{self as wire, agent_message, manager_message};
use store::Action;
use tokio::time::Instant;
use types::network::{NetworkAttachment, Subnet};
use types::node::NodeState;
use types::{Meta, Network, NetworkId, NetworkSpec, Task, TaskId, TaskState};

use super::fixture::{Agent, Fixture, task};
use crate::stops::CONFIRMATION_TIMEOUT;

const NETWORK: NetworkId = NetworkId::MIN;

/// Node 1 has the tasks 1 to 3, node 2 has task 4, all on one network. Returns the agents of node 1
/// (`owner`) and node 2 (`other`), after their first assignments.
async fn two_nodes() -> (Fixture, Agent, Agent) {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown), (2, NodeState::Unknown)]).await;
    let network = Network {
        id: NETWORK,
        meta: Meta::default(),
        spec: NetworkSpec { name: "back".to_owned(), ..NetworkSpec::default() },
        subnets: vec![Subnet {
            subnet: "10.1.0.0/24".parse().unwrap(),
            gateway: "10.1.0.1".parse().unwrap(),
            vni: 4096, // Any number works.
        }],
    };
    let tasks = [(1, 1), (2, 1), (3, 1), (4, 2)].map(|(number, node)| Task {
        attachments: vec![NetworkAttachment {
            network: NETWORK,
            addresses: vec![format!("10.1.0.{}/24", 100 + number).parse().unwrap()],
            aliases: vec![],
        }],
        ..task(number, node, TaskState::Running)
    });
    let mut actions = vec![Action::Create(network.into())];
    actions.extend(tasks.map(|task| Action::Create(task.into())));
    fixture.propose(actions).await;
    let mut owner = fixture.register(1).await.unwrap();
    let mut other = fixture.register(2).await.unwrap();
    owner.assignments().await;
    other.assignments().await;
    (fixture, owner, other)
}

/// Confirms the endpoint table.
async fn confirm(agent: &mut Agent) {
    let applied = agent_message::Message::EndpointsApplied(wire::EndpointsApplied {});
    agent.send(applied).await;
}

async fn stop(fixture: &Fixture, number: u128) {
    let stop =
        Action::TaskDesired { task: TaskId::from_number(number), desired: TaskState::Shutdown };
    fixture.propose(vec![stop]).await;
}

/// Returns the time until the node receives an update of a task, which here is always its stop.
/// The node confirms its own endpoint table at once.
async fn time_until_stop(owner: &mut Agent) -> Duration {
    let start = Instant::now();
    let is_task_update =
        |change: &wire::AssignmentChange| matches!(change.change, Some(Change::UpdateTask(_)));
    loop {
        match owner.receive().await.unwrap().expect("the session continues") {
            manager_message::Message::ConfirmEndpoints(_) => confirm(owner).await,
            manager_message::Message::Assignments(set)
                if set.changes.iter().any(is_task_update) =>
            {
                return start.elapsed();
            }
            _ => {}
        }
    }
}

#[tokio::test(start_paused = true)]
async fn stop_waits_until_other_nodes_have_removed_the_task() {
    let (fixture, mut owner, mut other) = two_nodes().await;
    stop(&fixture, 1).await;
    let confirmation_delay = Duration::from_secs(2);
    let confirm_late = async {
        let changes = other.assignments().await.changes;
        let [wire::AssignmentChange { change: Some(Change::UpdateEndpoint(endpoint)) }] =
            &changes[..]
        else {
            panic!("expected one endpoint, got {changes:?}");
        };
        assert!(!endpoint.serving);
        let request = manager_message::Message::ConfirmEndpoints(wire::ConfirmEndpoints {});
        assert_eq!(other.receive().await.unwrap(), Some(request));
        tokio::time::sleep(confirmation_delay).await;
        confirm(&mut other).await;
    };
    let (waited, ()) = tokio::join!(time_until_stop(&mut owner), confirm_late);
    assert!((confirmation_delay..CONFIRMATION_TIMEOUT).contains(&waited), "{waited:?}");
}

#[tokio::test(start_paused = true)]
async fn silent_node_delays_only_one_stop() {
    let (fixture, mut owner, _other) = two_nodes().await;
    stop(&fixture, 2).await;
    let first_wait = time_until_stop(&mut owner).await;
    assert_eq!(first_wait.as_secs(), CONFIRMATION_TIMEOUT.as_secs());
    stop(&fixture, 3).await;
    let second_wait = time_until_stop(&mut owner).await;
    assert_eq!(second_wait.as_secs(), 0, "the confirmation of node 2 is overdue");
}

#[tokio::test(start_paused = true)]
async fn stop_does_not_wait_for_a_machine_that_is_gone() {
    let (fixture, mut owner, mut other) = two_nodes().await;
    stop(&fixture, 1).await;
    // The node receives the changed endpoint, and disconnects instead of confirming it.
    other.assignments().await;
    other.disconnect();
    assert_eq!(time_until_stop(&mut owner).await.as_secs(), 0);
}

/// Node 2 restarts its daemon. The stop waits for its return, although node 1 registers again.
#[tokio::test(start_paused = true)]
async fn new_session_keeps_a_stop_waiting_for_a_restarting_daemon() {
    let (mut fixture, _owner, mut other) = two_nodes().await;
    fixture.start_gossip(2);
    other.disconnect();
    // Waits for the end of its session, with any status.
    drop(other.end().await);
    stop(&fixture, 1).await;
    let mut owner = fixture.register(1).await.unwrap();
    // The complete set of the new session does not contain the stop yet.
    for change in owner.assignments().await.changes {
        if let Some(Change::UpdateTask(task)) = change.change {
            assert!(Task::try_from(*task).unwrap().is_runnable());
        }
    }
    let restart_secs = 2;
    let (waited, _other) = tokio::join!(time_until_stop(&mut owner), async {
        tokio::time::sleep(Duration::from_secs(restart_secs)).await;
        fixture.register(2).await.unwrap()
    });
    assert_eq!(waited.as_secs(), restart_secs);
}
