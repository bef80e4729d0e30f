//! Permissions for requests to containers, and events of nodes.

use proto::dispatcher::dispatcher_client::DispatcherClient;
use proto::dispatcher::{self as wire, agent_message, manager_message};
use store::{Action, Object};
use tonic::Code;
use types::node::NodeState;
use types::{ContainerRequest, NodeId, Task, TaskId};

use super::fixture::Fixture;

fn exec_request(task: u128) -> ContainerRequest {
    ContainerRequest {
        method: "Exec".to_owned(),
        task: Some(TaskId::from_number(task)),
        user: "client ci".to_owned(),
        ..ContainerRequest::default()
    }
}

#[tokio::test(start_paused = true)]
async fn permissions_reach_the_node_of_the_task_only() {
    const TASK: u128 = 7;
    const UNKNOWN_TASK: u128 = 8;
    const MANAGER: u8 = 1;
    const NODE: u8 = 2;
    const OTHER_NODE: u8 = 3;
    const UNKNOWN_NODE: u8 = 9;
    let node_id = |number: u8| NodeId::from_number(number.into());
    let nodes = [MANAGER, NODE, OTHER_NODE].map(|number| (number.into(), NodeState::Ready));
    let mut fixture = Fixture::leading(&nodes).await;
    let task = Task { node_id: Some(node_id(NODE)), ..types::testing::task(TASK) };
    fixture.propose(vec![Action::Create(Object::from(task))]).await;
    let mut agent = fixture.register(NODE).await.unwrap();
    let manager_client = DispatcherClient::new(fixture.connect(MANAGER));
    let permit = async |node: u8, task| {
        let message = wire::PermitContainerRequest {
            node_id: node_id(node).to_string(),
            request: Some((&exec_request(task)).into()),
        };
        let response = manager_client.permit_container(message).await;
        response.map(|response| response.permission_id)
    };
    let permission_id = permit(NODE, TASK).await.unwrap();
    for (node, task) in [(OTHER_NODE, TASK), (NODE, UNKNOWN_TASK), (UNKNOWN_NODE, TASK)] {
        let refused = permit(node, task).await.unwrap_err();
        assert_eq!(refused.code(), Code::NotFound, "{refused}");
    }
    let permission = loop {
        if let Some(manager_message::Message::ContainerPermission(permission)) =
            agent.receive().await.unwrap()
        {
            break permission;
        }
    };
    let expected = wire::ContainerPermission {
        id: permission_id,
        manager_id: node_id(MANAGER).to_string(),
        request: Some((&exec_request(TASK)).into()),
    };
    assert_eq!(permission, expected);
    // A node without a session cannot receive a permission.
    drop(agent);
    let is_gone = |fixture: &Fixture| !fixture.dispatcher.has_session(node_id(NODE));
    fixture.wait_until(is_gone).await;
    let refused = permit(NODE, TASK).await.unwrap_err();
    assert_eq!(refused.code(), Code::Unavailable, "{refused}");
}

#[tokio::test(start_paused = true)]
async fn events_are_acknowledged() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Ready)]).await;
    let mut agent = fixture.register(1).await.unwrap();
    let events = vec![proto::events::Event::default(); 3];
    let message = wire::NodeEvents { sequence: 5, events };
    agent.send(agent_message::Message::Events(message)).await;
    let ack = manager_message::Message::EventsAck(wire::NodeEventsAck { sequence: 5 });
    // Skips other messages. `receive` has a time limit, so a missing acknowledgment fails the test.
    while agent.receive().await.unwrap().as_ref() != Some(&ack) {}
}
