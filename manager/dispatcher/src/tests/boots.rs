//! Registrations of a node with several boot IDs: reboots, and copies of its disk.

use std::time::Duration;

use proto::dispatcher::{self as wire, agent_message, manager_message};
use store::Action;
use tokio::time::Instant;
use tonic::{Code, Status};
use types::node::{Availability, NodeState};
use types::reboot::{BootId, PendingReboot};
use types::{Node, NodeId, NodeSpec};

use super::fixture::{Agent, Fixture};

async fn boot(fixture: &mut Fixture, boot_id: &str) -> Result<Agent, Status> {
    Agent::register_in_boot(fixture.connect(1), boot_id).await
}

async fn wait_for_question(agent: &mut Agent) {
    use manager_message::Message::ConfirmPresence;
    while !matches!(agent.receive().await.unwrap().unwrap(), ConfirmPresence(_)) {}
}

fn stored(fixture: &Fixture) -> Node {
    Node::clone(fixture.store.state().node(NodeId::from_number(1)).unwrap())
}

#[tokio::test(start_paused = true)]
async fn leader_ends_the_drain_after_a_reboot() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut node = stored(&fixture);
    PendingReboot::begin(&mut node.spec, &BootId::new("first").unwrap());
    fixture.propose(vec![Action::Update(node.into())]).await;
    // Neither a restart of the daemon nor a missing boot ID shows a reboot.
    for boot_id in ["first", ""] {
        drop(boot(&mut fixture, boot_id).await.unwrap());
        assert_eq!(stored(&fixture).spec.availability, Availability::Drain);
    }
    let _agent = boot(&mut fixture, "second").await.unwrap();
    assert_eq!(stored(&fixture).spec, NodeSpec::default());
}

#[tokio::test(start_paused = true)]
async fn copy_is_refused_and_named_while_it_reports() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut original = boot(&mut fixture, "original").await.unwrap();
    let answer = async {
        wait_for_question(&mut original).await;
        original.send(agent_message::Message::PresenceConfirmed(wire::PresenceConfirmed {})).await;
    };
    let (copy, ()) = tokio::join!(boot(&mut fixture, "copy"), answer);
    assert_eq!(copy.map(drop).unwrap_err().code(), Code::AlreadyExists);
    fixture.wait_until(|fixture| fixture.node_status(1).copies == ["host (10.0.0.1)"]).await;
    for _ in 0..20 {
        original.heartbeat().await;
        original.receive().await.unwrap().unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    let status = fixture.node_status(1);
    assert_eq!((status.state, status.copies.len()), (NodeState::Ready, 0));
}

#[tokio::test(start_paused = true)]
async fn reboot_waits_only_for_the_end_of_the_old_session() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut old = boot(&mut fixture, "first").await.unwrap();
    // A silent session may be that of an overloaded machine.
    let undecided = boot(&mut fixture, "second").await.map(drop).unwrap_err();
    assert_eq!(undecided.code(), Code::Unavailable);
    wait_for_question(&mut old).await;

    let began = Instant::now();
    let reset = async {
        wait_for_question(&mut old).await;
        old.disconnect();
    };
    let (new, ()) = tokio::join!(boot(&mut fixture, "second"), reset);
    assert!(new.is_ok() && began.elapsed() < Duration::from_secs(1));
    assert!(fixture.node_status(1).copies.is_empty());
}
