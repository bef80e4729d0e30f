//! A malicious worker: an attacker with a valid worker certificate.

use std::time::Duration;

use proto::ca::ca_client::CaClient;
use proto::ca::{IssueNodeCertificateRequest, ReissueNodeCertificateRequest};
use proto::control::ServiceLogsRequest;
use proto::dispatcher::assignment_change::Change;
use proto::dispatcher::dispatcher_client::DispatcherClient;
use proto::dispatcher::{self as wire, agent_message, manager_message};
use proto::logs::log_broker_client::LogBrokerClient;
use proto::logs::{self, broker_message};
use proto::objects;
use proto::rpc::Streaming;
use swarm_tests::cluster::{Cluster, TIMEOUT};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;
use types::{NodeId, NodeRole, Task, TaskState};

use crate::security::caller::{EMPTY_MESSAGE, call, connect_as_node, join_without_daemon};

const FORGED_STATUS: &str = "owned";
const QUEUE_LENGTH: usize = 16;
const GET_ROOT_CERTIFICATE: &str = "/swarm.ca.v1.Ca/GetRootCertificate";
/// RPCs that workers may call. A new one must be listed here, and needs a test of an attack on it.
const WORKER_RPCS: [&str; 11] = [
    GET_ROOT_CERTIFICATE,
    "/swarm.ca.v1.Ca/IssueNodeCertificate",
    "/swarm.ca.v1.Ca/ReissueNodeCertificate",
    "/swarm.dispatcher.v1.Dispatcher/Session",
    "/swarm.logs.v1.LogBroker/Publish",
    // `manager/control-api/src/backup.rs` tests it.
    "/swarm.backups.v1.Backups/Report",
    // Its request names no node, so a node can only ask about itself.
    "/swarm.departures.v1.Departures/Depart",
    // Nodes serve these two to each other. `worker/image/transfer/src/transfer.rs` tests them.
    "/swarm.images.v1.ImageTransfer/GetImage",
    "/swarm.images.v1.ImageTransfer/GetLayer",
    // Nodes serve this one to each other. `worker/src/moves/source.rs` tests it.
    "/swarm.volumes.v1.VolumeTransfer/ReadVolumes",
    // The same, and `worker/src/moves/relay.rs` tests it.
    "/swarm.volumes.v1.VolumeTransfer/RelayLog",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_can_only_call_worker_rpcs() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let channel = connect_as_node(&identity, &cluster.machines[0]).await;
    let forbidden = proto::rpc_paths().filter(|path| !WORKER_RPCS.contains(path));
    for path in forbidden {
        let status = call(&channel, path, EMPTY_MESSAGE).await.expect_err(path);
        assert_eq!(status.code(), Code::PermissionDenied, "{path}: {status}");
        assert!(status.message().starts_with("a worker may not"), "{status}");
    }
    // The worker may call `GetRootCertificate`, because the root certificate is public.
    call(&channel, GET_ROOT_CERTIFICATE, EMPTY_MESSAGE).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_cannot_change_node_or_role() {
    let cluster = Cluster::new().managers(1).workers(1).start().await.unwrap();
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let client = CaClient::new(connect_as_node(&identity, &cluster.machines[0]).await);
    // The request contains neither node ID nor role: both come from the certificate.
    let key = identity::PrivateKey::generate().unwrap();
    let request =
        IssueNodeCertificateRequest { csr_pem: key.csr_pem().unwrap(), ..Default::default() };
    let issued = client.issue_node_certificate(request).await.unwrap();
    assert_eq!(issued.node_id, identity.node_id().to_string());
    assert_eq!(issued.role(), objects::NodeRole::Worker);
    // An invalid token, with zeros as digest (50 characters) and secret (25), gives no other role.
    let with_invalid_token = IssueNodeCertificateRequest {
        csr_pem: key.csr_pem().unwrap(),
        token: format!("SWMTKN-1-{}-{}", "0".repeat(50), "0".repeat(25)),
        ..Default::default()
    };
    let refused = client.issue_node_certificate(with_invalid_token).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_is_not_reissued_for_unknown_key() {
    let cluster = Cluster::new().managers(1).workers(1).start().await.unwrap();
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let client = CaClient::new(connect_as_node(&identity, &cluster.machines[0]).await);
    let nodes = cluster.machines[0].nodes().await.unwrap();
    let own_id = identity.node_id().to_string();
    // Tests its own and a new key for every node. Only its own key for its own node is accepted.
    let new_key = identity::PrivateKey::generate().unwrap();
    let mut attempts = 0;
    for node in nodes.into_iter().filter_map(|view| view.node) {
        for (key, is_certified) in [(identity.key(), true), (&new_key, false)] {
            let request = ReissueNodeCertificateRequest {
                node_id: node.id.clone(),
                csr_pem: key.csr_pem().unwrap(),
            };
            let response = client.reissue_node_certificate(request).await;
            let should_succeed = is_certified && node.id == own_id;
            assert_eq!(response.is_ok(), should_succeed, "{}: {response:?}", node.id);
            attempts += 1;
        }
    }
    assert_eq!(attempts, 6, "three nodes with two keys each");
    cluster.shutdown().await;
}

/// A session of the malicious worker.
struct Session {
    sender: mpsc::Sender<wire::AgentMessage>,
    received: Streaming<wire::ManagerMessage>,
}

impl Session {
    async fn open(channel: &Channel) -> Self {
        let (sender, messages) = mpsc::channel(QUEUE_LENGTH);
        let description = objects::NodeDescription {
            hostname: "hostile".to_owned(),
            feature_level: types::FEATURE_LEVEL,
            ..Default::default()
        };
        let register = wire::Register { description: Some(description), ..Default::default() };
        sender.send(envelope(agent_message::Message::Register(register))).await.unwrap();
        let client = DispatcherClient::new(channel.clone());
        Self { sender, received: client.session(ReceiverStream::new(messages)).await.unwrap() }
    }

    async fn report(&self, sequence: u64, task: &Task, state: TaskState) {
        let status =
            types::TaskStatus { state, message: FORGED_STATUS.to_owned(), ..task.status.clone() };
        let report =
            wire::TaskReport { task_id: task.id.to_string(), status: Some((&status).into()) };
        let batch = wire::StatusBatch { sequence, reports: vec![report] };
        self.sender.send(envelope(agent_message::Message::Statuses(batch))).await.unwrap();
    }

    async fn request_image(&self, task: &Task) {
        let request =
            wire::ImageRequest { task_id: task.id.to_string(), ..wire::ImageRequest::default() };
        self.sender.send(envelope(agent_message::Message::ImageRequest(request))).await.unwrap();
    }

    /// Waits for the acknowledgment of a report, and checks that nothing foreign arrives before it.
    async fn wait_for_ack(&mut self, sequence: u64, own_id: NodeId) {
        use manager_message::Message;
        loop {
            let next = tokio::time::timeout(TIMEOUT, self.received.message()).await;
            let received = next.expect("a message arrives in time").expect("the session works");
            match received.expect("the session stays open").message.unwrap() {
                Message::Ack(ack) => return assert_eq!(ack.sequence, sequence),
                Message::Assignments(assignments) => assert_no_foreign_objects(&assignments),
                Message::Node(notice) => assert_eq!(notice.node.unwrap().id, own_id.to_string()),
                Message::Started(_)
                | Message::Heartbeat(_)
                | Message::Probe(_)
                | Message::CheckNetworks(_) => {}
                // The node runs no proxy, so it must receive no keys for HTTPS.
                Message::RouteKeys(keys) => assert_eq!(keys, wire::RouteKeys::default()),
                Message::Measure(_) => panic!("no service has autoscaling"),
                Message::ImageSource(_) | Message::ImagePermission(_) => {
                    panic!("the node received an image of another node's task")
                }
                Message::ContainerPermission(_)
                | Message::ConfirmPresence(_)
                | Message::ConfirmEndpoints(_)
                | Message::ContainersAttached(_)
                | Message::EventsAck(_) => panic!("nothing requested this"),
            }
        }
    }
}

fn envelope(message: agent_message::Message) -> wire::AgentMessage {
    wire::AgentMessage { message: Some(message) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_receives_and_reports_only_its_own_tasks() {
    let cluster = Cluster::new().managers(1).workers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    machine.create_service("web", 4).await.unwrap();
    let tasks = cluster.wait_for_tasks("web", 4).await.unwrap();
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let channel = connect_as_node(&identity, machine).await;
    let mut session = Session::open(&channel).await;
    // Reports and image requests for tasks of other nodes are ignored.
    for (sequence, task) in (1..).zip(&tasks) {
        session.request_image(task).await;
        session.report(sequence, task, TaskState::Failed).await;
        session.wait_for_ack(sequence, identity.node_id()).await;
    }
    let tasks_after = cluster.wait_for_tasks("web", tasks.len()).await.unwrap();
    let ids = |tasks: &[Task]| tasks.iter().map(|task| task.id).collect::<Vec<_>>();
    assert_eq!(ids(&tasks_after), ids(&tasks), "no task was replaced");
    assert!(tasks_after.iter().all(|task| task.status.message != FORGED_STATUS));
    cluster.shutdown().await;
}

/// This node has no tasks, so any assigned object belongs to another node.
fn assert_no_foreign_objects(assignments: &wire::Assignments) {
    for change in &assignments.changes {
        match change.change.as_ref().unwrap() {
            // Every node receives addresses and public keys of its peers.
            Change::UpdatePeer(_) | Change::RemovePeer(_) | Change::NetworkSettings(_) => {}
            Change::UpdateTask(_)
            | Change::RemoveTask(_)
            | Change::UpdateSecret(_)
            | Change::RemoveSecret(_)
            | Change::UpdateConfig(_)
            | Change::RemoveConfig(_)
            | Change::UpdateNetwork(_)
            | Change::RemoveNetwork(_)
            | Change::UpdateEndpoint(_)
            | Change::RemoveEndpoint(_)
            | Change::UpdateService(_)
            | Change::RemoveService(_) => panic!("a node without tasks was sent {change:?}"),
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_lines_for_tasks_of_other_nodes_are_dropped() {
    let cluster = Cluster::new().managers(1).workers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    machine.create_service("web", 2).await.unwrap();
    let tasks = cluster.wait_for_tasks("web", 2).await.unwrap();
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let broker = LogBrokerClient::new(connect_as_node(&identity, machine).await);
    let (sender, messages) = mpsc::channel(QUEUE_LENGTH);
    let mut requests = broker.publish(ReceiverStream::new(messages)).await.unwrap();
    // The attacker knows no ID of a log subscription, so it guesses some, unless disconnected.
    for number in 0..32 {
        let forged = |task: &Task| logs::LogLine {
            service_id: task.service_id.to_string(),
            task_id: task.id.to_string(),
            node_id: task.node_id.unwrap().to_string(),
            timestamp: 1,
            line: b"forged".to_vec(),
            ..Default::default()
        };
        let message = logs::PublishMessage {
            subscription_id: number.to_string(),
            lines: tasks.iter().map(forged).collect(),
            ..Default::default()
        };
        if sender.send(message).await.is_err() {
            break;
        }
    }
    let request = ServiceLogsRequest {
        keys: vec!["web".to_owned()],
        options: Some(logs::LogOptions::default()),
    };
    let control = machine.control().await.unwrap();
    let mut batches = control.service_logs(request).await.unwrap();
    while let Some(batch) = batches.message().await.unwrap() {
        assert!(batch.lines.iter().all(|line| line.line != b"forged"));
    }
    // A request for these logs would have been sent by now. Silence and a closed stream are fine.
    let received = tokio::time::timeout(Duration::from_millis(200), requests.message()).await;
    if let Ok(Ok(Some(request))) = received {
        assert!(!matches!(request.message, Some(broker_message::Message::Open(_))), "{request:?}");
    }
    cluster.shutdown().await;
}
