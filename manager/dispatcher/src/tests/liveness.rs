//! Node states over time, with a paused clock. Unless a test changes them, the heartbeat period is
//! 1 s and the grace period 10 s. Nodes have numbers, and node N connects from 10.0.0.N. An agent
//! keeps its session until it is dropped.

use std::time::Duration;

use proto::dispatcher::{self as wire, agent_message, manager_message};
use tonic::Code;
use types::node::NodeState;

use super::fixture::Fixture;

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
    assert_eq!(state.node(types::NodeId::from_number(1)).unwrap().hostname(), "host");
    let first = agent.receive().await.unwrap().unwrap();
    let manager_message::Message::Started(started) = first else { panic!("{first:?}") };
    assert_eq!(Duration::from_nanos(started.heartbeat_period), Duration::from_secs(1));

    let began = tokio::time::Instant::now();
    fixture.until(|f| f.node_state(2) == NodeState::Down).await;
    assert!(began.elapsed() > Duration::from_secs(9), "the grace period of known nodes");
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
    let began = tokio::time::Instant::now();
    fixture.until(|f| f.node_state(1) == NodeState::Down).await;
    let took = began.elapsed();
    assert!(
        (9_950..=10_100).contains(&took.as_millis()),
        "expected the grace period, got {took:?}"
    );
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
    tokio::time::sleep(Duration::from_millis(9_900)).await;
    let before = fixture.store.state().version();
    let mut agent = fixture.register(1).await.unwrap();
    assert_eq!(
        fixture.store.state().version(),
        before,
        "a short disconnect does not change the state"
    );
    assert_eq!(agent.assignments().await.applies_to, 0, "a complete set");

    let began = tokio::time::Instant::now();
    drop(agent);
    fixture.until(|f| f.node_state(1) == NodeState::Down).await;
    let took = began.elapsed();
    assert!(
        (9_950..=10_100).contains(&took.as_millis()),
        "expected the grace period, got {took:?}"
    );
    assert_eq!(fixture.node_status(1).message, "connection lost");
}

#[tokio::test(start_paused = true)]
async fn node_is_disconnected_while_its_machine_answers() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    fixture.set_answers(1, true);
    drop(fixture.register(1).await.unwrap());
    let has_state = |state| move |f: &Fixture| f.node_state(1) == state;
    fixture.until(has_state(NodeState::Disconnected)).await;
    let message = fixture.node_status(1).message;
    assert!(message.contains("tasks keep running"), "{message}");
    tokio::time::sleep(Duration::from_secs(600)).await;
    assert_eq!(fixture.node_state(1), NodeState::Disconnected);
    let agent = fixture.register(1).await.unwrap();
    assert_eq!(fixture.node_state(1), NodeState::Ready, "its daemon is back");
    drop(agent);
    fixture.until(has_state(NodeState::Disconnected)).await;
    fixture.set_answers(1, false);
    fixture.until(has_state(NodeState::Down)).await;
}

#[tokio::test(start_paused = true)]
async fn planned_disconnect_has_fifteen_seconds() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut agent = fixture.register(1).await.unwrap();
    agent.send(agent_message::Message::Disconnect(wire::Disconnect { leaving: false })).await;
    agent.end().await.unwrap();
    let began = tokio::time::Instant::now();
    fixture.until(|f| f.node_state(1) == NodeState::Down).await;
    let took = began.elapsed();
    assert!((14_900..=15_100).contains(&took.as_millis()), "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn changed_heartbeat_period_is_sent_with_next_response() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut agent = fixture.register(1).await.unwrap();
    let mut cluster = types::Cluster::clone(fixture.store.state().cluster().unwrap());
    cluster.spec.heartbeat_period = Duration::from_secs(5);
    fixture.propose(vec![store::Action::Update(cluster.into())]).await;
    agent.heartbeat().await;
    let ack = loop {
        if let manager_message::Message::Heartbeat(ack) = agent.receive().await.unwrap().unwrap() {
            break ack;
        }
    };
    assert_eq!(Duration::from_nanos(ack.heartbeat_period), Duration::from_secs(5));
    tokio::time::sleep(Duration::from_secs(14)).await;
    assert_eq!(fixture.node_state(1), NodeState::Ready, "it may miss three of the new periods");
}

#[tokio::test(start_paused = true)]
async fn registrations_are_rate_limited() {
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
async fn on_one_network(fixture: &Fixture, nodes: &[u128]) {
    let network = types::NetworkId::from_number(1);
    let spec = types::NetworkSpec { name: "web".to_owned(), ..types::NetworkSpec::default() };
    let web = types::Network { id: network, meta: types::Meta::default(), spec, subnets: vec![] };
    let mut actions = vec![store::Action::Create(web.into())];
    for number in nodes {
        let mut task = super::fixture::task(*number, *number, types::TaskState::Assigned);
        task.attachments = vec![types::network::NetworkAttachment {
            network,
            addresses: vec![format!("10.0.1.{number}/24").parse().unwrap()],
            aliases: vec![],
        }];
        actions.push(store::Action::Create(task.into()));
    }
    fixture.propose(actions).await;
}

fn dead_peers(numbers: &[u128]) -> agent_message::Message {
    let ids = numbers.iter().map(|number| types::NodeId::from_number(*number));
    agent_message::Message::DeadPeers(wire::DeadPeers {
        node_ids: ids.map(|id| id.to_string()).collect(),
    })
}

async fn wait_for_probe(agent: &mut super::fixture::Agent) {
    while !matches!(agent.receive().await, Ok(Some(manager_message::Message::Probe(_)))) {}
}

#[tokio::test(start_paused = true)]
async fn unreachable_node_is_down_after_grace_period() {
    let nodes = [1, 2, 3].map(|number| (number, NodeState::Unknown));
    let mut fixture = Fixture::leading(&nodes).await;
    // Shorter than three missed heartbeats, and longer than the second for answering a probe.
    let grace = Duration::from_secs(2);
    let mut cluster = types::Cluster::clone(fixture.store.state().cluster().unwrap());
    cluster.spec.disconnect_grace = grace;
    let update = store::Action::Update(cluster.into());
    fixture.propose(vec![update]).await;
    on_one_network(&fixture, &[1, 2, 3]).await;
    let first = fixture.register(1).await.unwrap();
    let second = fixture.register(2).await.unwrap();
    let mut third = fixture.register(3).await.unwrap();
    // Only nodes that have sent a report count as voters, so both first report no dead peers.
    for agent in [&first, &second] {
        agent.send(dead_peers(&[])).await;
    }
    // A single report only causes a probe, which the node answers.
    first.send(dead_peers(&[3])).await;
    wait_for_probe(&mut third).await;
    third.heartbeat().await;
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_secs(1)).await;
        for agent in [&first, &second, &third] {
            agent.heartbeat().await;
        }
    }
    assert_eq!(fixture.node_state(3), NodeState::Ready);
    let began = tokio::time::Instant::now();
    // Now most peers report node 3, and it no longer answers probes.
    second.send(dead_peers(&[3])).await;
    fixture.until(|f| f.node_state(3) == NodeState::Down).await;
    let took = began.elapsed();
    let late = took.checked_sub(grace).expect("not before the grace period ends");
    assert!(late < Duration::from_millis(100), "{took:?}");
    let message = fixture.node_status(3).message;
    assert!(message.contains("peers"), "{message}");
    // It returns although other nodes still report it.
    let mut third = fixture.register(3).await.unwrap();
    assert_eq!(fixture.node_state(3), NodeState::Ready);
    wait_for_probe(&mut third).await;
    third.heartbeat().await;
    tokio::time::sleep(Duration::from_millis(1_500)).await;
    assert_eq!(fixture.node_state(3), NodeState::Ready);
}

#[tokio::test(start_paused = true)]
async fn false_reports_of_one_worker_are_ignored() {
    let nodes = [1, 2, 3].map(|number| (number, NodeState::Unknown));
    let mut fixture = Fixture::leading(&nodes).await;
    on_one_network(&fixture, &[1, 2]).await;
    let mut false_reporter = fixture.register(1).await.unwrap();
    let mut second = fixture.register(2).await.unwrap();
    let third = fixture.register(3).await.unwrap();
    // Node 77 does not exist. Node 3 shares no network with node 2, so its report does not count.
    false_reporter.send(dead_peers(&[2, 3, 77])).await;
    third.send(dead_peers(&[2])).await;
    wait_for_probe(&mut second).await;
    second.heartbeat().await;
    // A single report is not enough, even for a node without a session.
    second.disconnect();
    second.end().await.unwrap();
    tokio::time::sleep(Duration::from_millis(1_400)).await;
    assert_eq!(fixture.node_state(2), NodeState::Ready, "within its grace period");
    let second = fixture.register(2).await.unwrap();
    second.heartbeat().await;
    // An invalid ID, or more than `PEERS_MAX` IDs, ends the session of the reporter.
    for garbage in [vec!["?".to_owned()], vec![String::new(); 5000]] {
        false_reporter
            .send(agent_message::Message::DeadPeers(wire::DeadPeers { node_ids: garbage }))
            .await;
        assert_eq!(false_reporter.end().await.unwrap_err().code(), Code::InvalidArgument);
        false_reporter = fixture.register(1).await.unwrap();
    }
}
