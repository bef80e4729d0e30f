//! Node states over time, with a paused clock. Unless a test changes them, the heartbeat period is
//! 1 s and the grace period 10 s. Nodes have numbers, and node N connects from 10.0.0.N. An agent
//! keeps its session until it is dropped.

use std::time::Duration;

use proto::dispatcher::{self as wire, agent_message, manager_message};
use store::Action;
use tonic::Code;
use types::cluster::ClusterSpec;
use types::network::NetworkAttachment;
use types::node::{NodeDescription, NodeState};
use types::{Cluster, Meta, Network, NetworkId, NetworkSpec, NodeId, TaskState};

use super::fixture::{Agent, Fixture, OWN_NODE, task};
use crate::failure_detector::PEERS_MAX;
use crate::isolation::IsolationCheck;

const GRACE: Duration = Duration::from_secs(10);

async fn time_until_down(fixture: &Fixture, number: u128) -> Duration {
    let began = tokio::time::Instant::now();
    fixture.wait_until(|fixture| fixture.node_state(number) == NodeState::Down).await;
    began.elapsed()
}

fn assert_is_grace(took: Duration) {
    let tolerated = GRACE.as_millis() - 50..=GRACE.as_millis() + 100;
    assert!(tolerated.contains(&took.as_millis()), "expected the grace period, got {took:?}");
}

async fn change_cluster(fixture: &Fixture, change: impl FnOnce(&mut ClusterSpec)) {
    let mut cluster = Cluster::clone(fixture.store.state().cluster().unwrap());
    change(&mut cluster.spec);
    fixture.propose(vec![Action::Update(cluster.into())]).await;
}

#[tokio::test(start_paused = true)]
async fn nodes_are_unknown_to_new_leader_until_they_register() {
    let nodes = [(1, NodeState::Ready), (2, NodeState::Ready), (3, NodeState::Down)];
    let mut fixture = Fixture::leading(&nodes).await;
    assert_eq!(fixture.node_state(1), NodeState::Unknown);
    assert!(fixture.node_status(2).message.contains("leadership change"));
    assert_eq!(fixture.node_state(3), NodeState::Down, "stays down");

    let mut agent = fixture.register(1).await.unwrap();
    let status = fixture.node_status(1);
    assert_eq!((status.state, status.message.as_str()), (NodeState::Ready, ""));
    assert_eq!(status.addr, Some([10, 0, 0, 1].into()), "the address of the connection");
    let state = fixture.store.state();
    assert_eq!(state.node(NodeId::from_number(1)).unwrap().hostname(), "host");
    let message = agent.receive().await.unwrap().unwrap();
    let manager_message::Message::Started(started) = message else { panic!("{message:?}") };
    assert_eq!(Duration::from_nanos(started.heartbeat_period), Duration::from_secs(1));

    let took = time_until_down(&fixture, 2).await;
    assert!(took + Duration::from_secs(1) > GRACE, "known nodes get the grace period: {took:?}");
    assert!(fixture.node_status(2).message.contains("did not register"));
}

#[tokio::test(start_paused = true)]
async fn missing_heartbeats_end_session_and_mark_node_as_down() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut agent = fixture.register(1).await.unwrap();
    for _ in 0..10 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        agent.heartbeat().await;
    }
    assert_eq!(fixture.node_state(1), NodeState::Ready, "heartbeats keep the node ready");
    assert_is_grace(time_until_down(&fixture, 1).await);
    assert_eq!(fixture.node_status(1).message, "heartbeat failure");
    assert_eq!(fixture.node_status(1).addr, Some([10, 0, 0, 1].into()), "its last address");
    assert_eq!(agent.end().await.unwrap_err().code(), Code::Unavailable);

    fixture.register(1).await.unwrap();
    assert_eq!(fixture.node_state(1), NodeState::Ready, "it becomes ready again");
}

#[tokio::test(start_paused = true)]
async fn lost_connection_has_grace_period() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut agent = fixture.register(1).await.unwrap();
    agent.disconnect();
    agent.end().await.unwrap();
    tokio::time::sleep(GRACE.saturating_sub(Duration::from_millis(100))).await;
    let before = fixture.store.state().version();
    let mut agent = fixture.register(1).await.unwrap();
    assert_eq!(
        fixture.store.state().version(),
        before,
        "a short disconnect does not change the state"
    );
    assert_eq!(agent.assignments().await.applies_to, 0, "a complete set has no predecessor");

    drop(agent);
    assert_is_grace(time_until_down(&fixture, 1).await);
    assert_eq!(fixture.node_status(1).message, "connection lost");
}

#[tokio::test(start_paused = true)]
async fn node_is_disconnected_while_its_machine_answers() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    fixture.start_gossip(1);
    drop(fixture.register(1).await.unwrap());
    let has_state = |state| move |fixture: &Fixture| fixture.node_state(1) == state;
    fixture.wait_until(has_state(NodeState::Disconnected)).await;
    let message = fixture.node_status(1).message;
    assert!(message.contains("tasks keep running"), "{message}");
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(fixture.node_state(1), NodeState::Disconnected);
    let agent = fixture.register(1).await.unwrap();
    assert_eq!(fixture.node_state(1), NodeState::Ready, "its daemon is back");
    drop(agent);
    fixture.wait_until(has_state(NodeState::Disconnected)).await;
    fixture.stop_gossip(1);
    fixture.wait_until(has_state(NodeState::Down)).await;
}

#[tokio::test(start_paused = true)]
async fn planned_disconnect_has_fifteen_seconds() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut agent = fixture.register(1).await.unwrap();
    // The node does not leave, so its daemon only restarts.
    agent.send(agent_message::Message::Disconnect(wire::Disconnect { leaving: false })).await;
    agent.end().await.unwrap();
    let took = time_until_down(&fixture, 1).await;
    assert!((14_900..=15_100).contains(&took.as_millis()), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn changed_heartbeat_period_is_sent_with_next_response() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut agent = fixture.register(1).await.unwrap();
    change_cluster(&fixture, |spec| spec.heartbeat_period = Duration::from_secs(5)).await;
    agent.heartbeat().await;
    let ack = loop {
        if let manager_message::Message::Heartbeat(ack) = agent.receive().await.unwrap().unwrap() {
            break ack;
        }
    };
    assert_eq!(Duration::from_nanos(ack.heartbeat_period), Duration::from_secs(5));
    // This is just under three of the new periods.
    tokio::time::sleep(Duration::from_secs(14)).await;
    assert_eq!(fixture.node_state(1), NodeState::Ready, "it may miss three of the new periods");
}

#[tokio::test(start_paused = true)]
async fn new_sessions_replace_old_ones_up_to_three_times_in_a_row() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut agents = vec![];
    for _ in 0..3 {
        agents.push(fixture.register(1).await.unwrap());
    }
    let code = agents[0].end().await.unwrap_err().code();
    assert_eq!(code, Code::Aborted, "a new session ends the old one");
    let refused = fixture.register(1).await.map(drop).unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable);
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert_eq!(fixture.node_state(1), NodeState::Ready, "the last valid session continues");
}

/// Makes these nodes gossip peers, by giving each a task on the same network.
async fn put_on_one_network(fixture: &Fixture, nodes: &[u128]) {
    let network = NetworkId::from_number(1);
    let spec = NetworkSpec { name: "web".to_owned(), ..NetworkSpec::default() };
    let web = Network { id: network, meta: Meta::default(), spec, subnets: vec![] };
    let mut actions = vec![Action::Create(web.into())];
    for &node in nodes {
        // Each task has the number of its node.
        let mut task = task(node, node, TaskState::Assigned);
        task.attachments = vec![NetworkAttachment {
            network,
            addresses: vec![format!("10.0.1.{node}/24").parse().unwrap()],
            aliases: vec![],
        }];
        actions.push(Action::Create(task.into()));
    }
    fixture.propose(actions).await;
}

fn dead_peers(numbers: &[u128]) -> agent_message::Message {
    let ids = numbers.iter().map(|number| NodeId::from_number(*number));
    agent_message::Message::DeadPeers(wire::DeadPeers {
        node_ids: ids.map(|id| id.to_string()).collect(),
    })
}

async fn wait_for_probe(agent: &mut Agent) {
    while !matches!(agent.receive().await, Ok(Some(manager_message::Message::Probe(_)))) {}
}

#[tokio::test(start_paused = true)]
async fn unreachable_node_is_down_after_grace_period() {
    let nodes = [1, 2, 3].map(|number| (number, NodeState::Unknown));
    let mut fixture = Fixture::leading(&nodes).await;
    // Shorter than three missed heartbeats, and longer than the time limit of a probe (1 s).
    let grace = Duration::from_secs(2);
    change_cluster(&fixture, |spec| spec.disconnect_grace = grace).await;
    put_on_one_network(&fixture, &[1, 2, 3]).await;
    let first = fixture.register(1).await.unwrap();
    let second = fixture.register(2).await.unwrap();
    let mut third = fixture.register(3).await.unwrap();
    // Only nodes that have sent a report count for the majority, so both first send an empty one.
    for agent in [&first, &second] {
        agent.send(dead_peers(&[])).await;
    }
    // A single report only causes a probe, which the node answers.
    first.send(dead_peers(&[3])).await;
    wait_for_probe(&mut third).await;
    third.heartbeat().await;
    // Even after a whole grace period, it is still ready.
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for agent in [&first, &second, &third] {
            agent.heartbeat().await;
        }
    }
    assert_eq!(fixture.node_state(3), NodeState::Ready);
    // Now most peers report node 3, and it no longer answers probes.
    second.send(dead_peers(&[3])).await;
    let took = time_until_down(&fixture, 3).await;
    let late = took.checked_sub(grace).expect("not before the grace period ends");
    assert!(late < Duration::from_millis(100), "{took:?}");
    let message = fixture.node_status(3).message;
    assert!(message.contains("peers"), "{message}");
    // It returns although other nodes still report it.
    let mut third = fixture.register(3).await.unwrap();
    assert_eq!(fixture.node_state(3), NodeState::Ready);
    wait_for_probe(&mut third).await;
    third.heartbeat().await;
    // This is longer than the time limit of the probe, and shorter than the grace period.
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(fixture.node_state(3), NodeState::Ready);
}

#[tokio::test(start_paused = true)]
async fn false_reports_of_one_worker_are_ignored() {
    let nodes = [1, 2, 3].map(|number| (number, NodeState::Unknown));
    let mut fixture = Fixture::leading(&nodes).await;
    put_on_one_network(&fixture, &[1, 2]).await;
    let mut false_reporter = fixture.register(1).await.unwrap();
    let mut second = fixture.register(2).await.unwrap();
    let third = fixture.register(3).await.unwrap();
    // Node 1 reports its healthy peer 2, node 3, which is not its peer, and an unknown node.
    false_reporter.send(dead_peers(&[2, 3, 77])).await;
    // Node 3 shares no network with node 2, so its report does not count.
    third.send(dead_peers(&[2])).await;
    wait_for_probe(&mut second).await;
    second.heartbeat().await;
    // A single report is not enough, even for a node without a session.
    second.disconnect();
    second.end().await.unwrap();
    // This is longer than the time limit of a probe.
    tokio::time::sleep(Duration::from_millis(1_400)).await;
    assert_eq!(fixture.node_state(2), NodeState::Ready, "within its grace period");
    let second = fixture.register(2).await.unwrap();
    second.heartbeat().await;
    // An invalid ID, or too many IDs, ends the session of the reporter.
    for garbage in [vec!["?".to_owned()], vec![String::new(); PEERS_MAX + 1]] {
        false_reporter
            .send(agent_message::Message::DeadPeers(wire::DeadPeers { node_ids: garbage }))
            .await;
        assert_eq!(false_reporter.end().await.unwrap_err().code(), Code::InvalidArgument);
        false_reporter = fixture.register(1).await.unwrap();
    }
}

#[tokio::test]
async fn node_is_isolated_after_four_silent_checks_until_it_answers() {
    let fixture = Fixture::new(&[(1, NodeState::Ready)]).await;
    let mut check = IsolationCheck::default();
    let mut statuses = vec![];
    // `None` is a check in which the node cannot be judged. It restarts the count.
    let silent = Some(false);
    for answer in [silent, None, silent, silent, silent, silent, Some(true)] {
        let actions = check.plan(&fixture.store.state(), |_| answer);
        if !actions.is_empty() {
            fixture.propose(actions).await;
        }
        statuses.push(fixture.node_status(1).is_isolated());
    }
    assert_eq!(statuses, [false, false, false, false, false, true, false]);
}

#[tokio::test(start_paused = true)]
async fn booting_node_is_awaited_and_the_leader_is_never_down() {
    let fixture = Fixture::leading(&[(1, NodeState::Ready), (OWN_NODE, NodeState::Ready)]).await;
    // A key shows that a node takes part in gossip.
    for (number, key) in [(1, [1; 32]), (OWN_NODE, [2; 32])] {
        let mut description = NodeDescription::default();
        description.network.wireguard_keys.push(key);
        let node = NodeId::from_number(number);
        let status = fixture.node_status(number);
        let described = Action::NodeStatus { node, status, description: Some(description) };
        fixture.propose(vec![described]).await;
    }
    tokio::time::sleep(GRACE * 5).await;
    let status = fixture.node_status(1);
    assert_eq!(status.state, NodeState::Unknown);
    assert!(status.is_absent() && !status.is_unreachable, "no traffic, and no replacements");
    time_until_down(&fixture, 1).await;
    assert_eq!(fixture.node_state(OWN_NODE), NodeState::Disconnected);
}
