//! Permissions for requests to containers, and events of nodes.

use proto::dispatcher::dispatcher_client::DispatcherClient;
use proto::dispatcher::{self as wire, agent_message, manager_message};
use store::{Action, Object};
use tonic::Code;
use types::node::NodeState;
use types::{ContainerRequest, NodeId, Task, TaskId};

use super::fixture::Fixture;

fn request(task: u128) -> ContainerRequest {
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
    const NODE: u128 = 2;
    let nodes = [1, 2, 3].map(|number| (number, NodeState::Ready));
    let mut fixture = Fixture::leading(&nodes).await;
    let task = Task { node_id: Some(NodeId::from_number(NODE)), ..types::testing::task(TASK) };
    fixture.propose(vec![Action::Create(Object::from(task))]).await;
    let mut agent = fixture.register(NODE as u8).await.unwrap();
    // Node 1 is the manager that requests the permissions.
    let leader = DispatcherClient::new(fixture.connect(1));
    let permit = async |node: u128, task| {
        let message = wire::PermitContainerRequest {
            node_id: NodeId::from_number(node).to_string(),
            request: Some((&request(task)).into()),
        };
        let response = leader.permit_container(message).await;
        response.map(|response| response.permission_id)
    };
    let id = permit(NODE, TASK).await.unwrap();
    // Refused: a node that does not have the task, an unknown task, and an unknown node.
    for (node, task) in [(3, TASK), (NODE, 8), (9, TASK)] {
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
        id,
        manager_id: NodeId::from_number(1).to_string(),
        request: Some((&request(TASK)).into()),
    };
    assert_eq!(permission, expected);
    // A node without a session cannot receive a permission.
    drop(agent);
    let is_gone = |fixture: &Fixture| !fixture.dispatcher.has_session(NodeId::from_number(NODE));
    fixture.until(is_gone).await;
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
    // Skips other messages. `receive` panics if the acknowledgment never arrives.
    while agent.receive().await.unwrap().as_ref() != Some(&ack) {}
}
