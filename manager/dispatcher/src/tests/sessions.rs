//! Messages of a session to its agent. `task` takes the numbers of the task and of its node.
//! `applies_to` and `results_in` are the sequence numbers before and after a set of assignments.

use proto::dispatcher::assignment_change::Change;
use proto::dispatcher::{self as wire, assignments::Kind};
use store::{Action, Object, ObjectId};
use tonic::Code;
use types::node::{ManagerStatus, NodeState};
use types::{Node, NodeId, TaskId, TaskState};

use super::fixture::{Fixture, LEADER_ADDR, node, status, task};

/// Desired states in the wire format, as [`changes`] returns them.
const RUNNING: Option<u32> = Some(512);
const SHUTDOWN: Option<u32> = Some(640);
/// The task was removed from the node.
const REMOVED: Option<u32> = None;

/// The numbers of the changed tasks, each with its desired state, or `None` for a removal.
fn changes(set: &wire::Assignments) -> Vec<(u128, Option<u32>)> {
    let number_of = |id: &str| {
        let is_id = |number: &u128| TaskId::from_number(*number).to_string() == id;
        (1..100).find(is_id).expect("a task of the test")
    };
    let task_change = |change: &wire::AssignmentChange| match change.change.as_ref().unwrap() {
        Change::UpdateTask(task) => Some((number_of(&task.id), Some(task.desired_state))),
        Change::RemoveTask(id) => Some((number_of(id), None)),
        Change::NetworkSettings(_) => None,
        other => panic!("expected only tasks, got {other:?}"),
    };
    set.changes.iter().filter_map(task_change).collect()
}

fn stored_node_1(fixture: &Fixture) -> Node {
    Node::clone(fixture.store.state().node(NodeId::from_number(1)).unwrap())
}

#[tokio::test]
async fn first_assignment_set_is_complete_and_later_ones_incremental() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown), (2, NodeState::Unknown)]).await;
    let tasks = [
        task(1, 1, TaskState::Assigned),
        task(2, 1, TaskState::Failed),
        task(3, 1, TaskState::Pending),
        task(4, 2, TaskState::Assigned),
    ];
    fixture.propose(tasks.map(|task| Action::Create(task.into())).to_vec()).await;
    let mut agent = fixture.register(1).await.unwrap();
    let set = agent.assignments().await;
    assert_eq!((set.kind(), set.applies_to, set.results_in), (Kind::Complete, 0, 1));
    assert_eq!(changes(&set), [(1, RUNNING), (2, RUNNING)], "only its own, assigned tasks");

    // The agent's own reports are not sent back; changes of the desired state are.
    let running =
        Action::TaskStatus { task: TaskId::from_number(1), status: status(TaskState::Running) };
    fixture.propose(vec![running]).await;
    let stop =
        |id| Action::TaskDesired { task: TaskId::from_number(id), desired: TaskState::Shutdown };
    fixture.propose(vec![stop(1), stop(4)]).await;
    let set = agent.assignments().await;
    assert_eq!((set.kind(), set.applies_to, set.results_in), (Kind::Incremental, 1, 2));
    assert_eq!(changes(&set), [(1, SHUTDOWN)]);

    // Task 3 is assigned and task 2 removed. Task 5 is created and removed at once, so it is not
    // sent.
    let assigned =
        Action::TaskStatus { task: TaskId::from_number(3), status: status(TaskState::Assigned) };
    let remove = |id| Action::Remove { id: ObjectId::Task(TaskId::from_number(id)), version: None };
    fixture
        .propose(vec![
            assigned,
            remove(2),
            Action::Create(task(5, 1, TaskState::Assigned).into()),
            remove(5),
        ])
        .await;
    let set = agent.assignments().await;
    assert_eq!((set.applies_to, set.results_in), (2, 3));
    assert_eq!(changes(&set), [(2, REMOVED), (3, RUNNING)]);
}

#[tokio::test]
async fn notices_contain_node_managers_and_root_cas() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut agent = fixture.register(1).await.unwrap();
    let notice = agent.notice().await;
    assert_eq!((notice.managers.len(), notice.root_bundle_pem.as_str()), (0, "first root"));

    let mut manager = node(7, NodeState::Unknown);
    manager.manager_status = Some(ManagerStatus { raft_id: 7, addr: "10.0.0.7:2377".to_owned() });
    fixture.propose(vec![Action::Create(Object::from(manager))]).await;
    assert_eq!(agent.notice().await.managers, ["10.0.0.7:2377"]);

    let mut node_1 = stored_node_1(&fixture);
    node_1.spec.role = types::NodeRole::Manager;
    fixture.propose(vec![Action::Update(node_1.into())]).await;
    let spec = agent.notice().await.node.unwrap().spec.unwrap();
    assert_eq!(spec.role(), proto::objects::NodeRole::Manager);

    let mut cluster = types::Cluster::clone(fixture.store.state().cluster().unwrap());
    cluster.root_ca.cert_pem = "second root".to_owned();
    fixture.propose(vec![Action::Update(cluster.into())]).await;
    assert_eq!(agent.notice().await.root_bundle_pem, "second root");
}

/// A demoted manager was promoted again, but did not receive its new certificate.
#[tokio::test]
async fn nodes_with_outdated_certificate_are_told_to_renew_it() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let mut manager = stored_node_1(&fixture);
    manager.spec.role = types::NodeRole::Manager;
    fixture.propose(vec![Action::Update(manager.into())]).await;
    // The fixture's certificates have the permissions of a worker.
    let mut agent = fixture.register(1).await.unwrap();
    let must_renew = |notice: wire::NodeNotice| notice.node.unwrap().certificate.unwrap().renew_now;
    assert!(must_renew(agent.notice().await));

    // Other keys show that the certificate was issued again, which ends the request to renew it.
    let mut renewed = stored_node_1(&fixture);
    renewed.certificate.keys = vec![types::node::KeyDigest([1; 32])];
    // New keys alone cause no notice, but a new label does.
    renewed.spec.labels.insert("a".to_owned(), "b".to_owned());
    fixture.propose(vec![Action::Update(renewed.into())]).await;
    assert!(!must_renew(agent.notice().await));
}

#[tokio::test]
async fn only_the_leader_accepts_sessions() {
    let mut fixture = Fixture::new(&[(1, NodeState::Unknown)]).await;
    let refused = fixture.register(1).await.map(drop).unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(refused.metadata().get(proto::LEADER_KEY).unwrap(), LEADER_ADDR);

    fixture.lead();
    fixture.wait_until(|fixture| fixture.dispatcher.leadership().is_some()).await;
    let mut agent = fixture.register(1).await.unwrap();
    fixture.stop_leading();
    assert_eq!(agent.end().await.unwrap_err().code(), Code::Unavailable);
    fixture.wait_until(|fixture| fixture.dispatcher.leadership().is_none()).await;
    let refused = fixture.register(1).await.map(drop).unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
}

#[tokio::test]
async fn unknown_nodes_are_rejected() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let refused = fixture.register(2).await.map(drop).unwrap_err();
    assert_eq!(refused.code(), Code::NotFound);

    let mut agent = fixture.register(1).await.unwrap();
    let id = ObjectId::Node(NodeId::from_number(1));
    fixture.propose(vec![Action::Remove { id, version: None }]).await;
    assert_eq!(agent.end().await.unwrap_err().code(), Code::NotFound);
}

#[tokio::test]
async fn session_accepted_while_losing_leadership_ends() {
    let mut fixture = Fixture::leading(&[(1, NodeState::Unknown)]).await;
    let leadership = fixture.dispatcher.leadership().unwrap();
    // The mailbox through which the leader reaches a session must end with the leadership.
    let mailbox = crate::mailbox::Mailbox::new(&leadership.ended);
    fixture.stop_leading();
    fixture.wait_until(|fixture| fixture.dispatcher.leadership().is_none()).await;
    assert_eq!(mailbox.ended().await.code(), Code::Unavailable);
    assert!(fixture.register(1).await.is_err());
}
