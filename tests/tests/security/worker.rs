//! A malicious worker: an attacker with a valid worker certificate.

use std::time::Duration;

use proto::ca::ca_client::CaClient;
use proto::ca::{IssueNodeCertificateRequest, ReissueNodeCertificateRequest};
use proto::control::ServiceLogsRequest;
use proto::dispatcher::dispatcher_client::DispatcherClient;
use proto::dispatcher::{self as wire, agent_message, assignment_change, manager_message};
use proto::logs::log_broker_client::LogBrokerClient;
use proto::logs::{self, broker_message};
use proto::objects;
use proto::rpc::Streaming;
use swarm_tests::cluster::{Cluster, TIMEOUT};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;
use tonic::transport::Channel;
use types::{NodeRole, Task, TaskState};

use crate::security::caller::{as_node, call, join_without_daemon};

const FORGED_STATUS: &str = "owned";
/// RPCs that workers may call. A new one must be listed here, and needs a test of an attack on it.
const WORKER_RPCS: [&str; 8] = [
    "/swarm.ca.v1.Ca/GetRootCertificate",
    "/swarm.ca.v1.Ca/IssueNodeCertificate",
    "/swarm.ca.v1.Ca/ReissueNodeCertificate",
    "/swarm.dispatcher.v1.Dispatcher/Session",
    "/swarm.logs.v1.LogBroker/Publish",
    // Nodes serve these two to each other. The test `nodes_read_only_permitted_images` covers them.
    "/swarm.images.v1.ImageTransfer/GetImage",
    "/swarm.images.v1.ImageTransfer/GetLayer",
    // The test `only_the_target_of_a_move_reads_its_volumes` covers this RPC between nodes.
    "/swarm.volumes.v1.VolumeTransfer/ReadVolumes",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_can_only_call_worker_rpcs() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let channel = as_node(&identity, &cluster.machines[0]).await;
    let forbidden = proto::rpc_paths().filter(|path| !WORKER_RPCS.contains(path));
    for path in forbidden {
        let refused = call(&channel, path, &[]).await;
        let status = refused.expect_err(path);
        assert_eq!(status.code(), Code::PermissionDenied, "{path}: {status}");
        assert!(status.message().starts_with("a worker may not"), "{status}");
    }
    // The worker may call `GetRootCertificate`, because the root certificate is public.
    call(&channel, WORKER_RPCS[0], &[]).await.unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewal_cannot_change_node_or_role() {
    let cluster = Cluster::new().managers(1).workers(1).start().await.unwrap();
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let client = CaClient::new(as_node(&identity, &cluster.machines[0]).await);
    // The request contains neither node ID nor role: both come from the certificate.
    let key = identity::PrivateKey::generate().unwrap();
    let request =
        IssueNodeCertificateRequest { csr_pem: key.csr_pem().unwrap(), ..Default::default() };
    let issued = client.issue_node_certificate(request).await.unwrap();
    assert_eq!(issued.node_id, identity.node_id().to_string());
    assert_eq!(issued.role(), objects::NodeRole::Worker);
    // An invalid token gives it no other role.
    let bad = IssueNodeCertificateRequest {
        csr_pem: key.csr_pem().unwrap(),
        token: format!("SWMTKN-1-{}-{}", "0".repeat(50), "0".repeat(25)),
        ..Default::default()
    };
    let refused = client.issue_node_certificate(bad).await.unwrap_err();
    assert_eq!(refused.code(), Code::InvalidArgument, "{refused}");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_is_not_reissued_for_unknown_key() {
    let cluster = Cluster::new().managers(1).workers(1).start().await.unwrap();
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let client = CaClient::new(as_node(&identity, &cluster.machines[0]).await);
    let nodes = cluster.machines[0].nodes().await.unwrap();
    let own_id = identity.node_id().to_string();
    // Tests its own and a new key for every node. Only its own key for its own node is accepted.
    let new_key = identity::PrivateKey::generate().unwrap();
    let keys = [(identity.key(), true), (&new_key, false)];
    let mut attempts = 0;
    for node in nodes.into_iter().filter_map(|view| view.node) {
        for (key, is_certified) in keys {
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
        let (sender, messages) = mpsc::channel(16);
        let description =
            objects::NodeDescription { hostname: "hostile".to_owned(), ..Default::default() };
        let register = wire::Register { description: Some(description), ..Default::default() };
        let message = agent_message::Message::Register(register);
        sender.send(wrap(message)).await.unwrap();
        let client = DispatcherClient::new(channel.clone());
        let received = client.session(ReceiverStream::new(messages)).await;
        Self { sender, received: received.unwrap() }
    }

    async fn report(&self, sequence: u64, task: &Task, state: TaskState) {
        let status =
            types::TaskStatus { state, message: FORGED_STATUS.to_owned(), ..task.status.clone() };
        let report =
            wire::TaskReport { task_id: task.id.to_string(), status: Some((&status).into()) };
        let batch = wire::StatusBatch { sequence, reports: vec![report] };
        let message = agent_message::Message::Statuses(batch);
        self.sender.send(wrap(message)).await.unwrap();
    }

    async fn request_image(&self, task: &Task) {
        let request =
            wire::ImageRequest { task_id: task.id.to_string(), ..wire::ImageRequest::default() };
        let message = agent_message::Message::ImageRequest(request);
        self.sender.send(wrap(message)).await.unwrap();
    }

    async fn next(&mut self) -> manager_message::Message {
        let message = tokio::time::timeout(TIMEOUT, self.received.message()).await;
        message.unwrap().unwrap().unwrap().message.unwrap()
    }
}

fn wrap(message: agent_message::Message) -> wire::AgentMessage {
    wire::AgentMessage { message: Some(message) }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn worker_receives_and_reports_only_its_own_tasks() {
    let cluster = Cluster::new().managers(1).workers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    machine.create_service("web", 4).await.unwrap();
    let tasks = cluster.wait_for_tasks("web", 4).await.unwrap();
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let channel = as_node(&identity, machine).await;
    let mut session = Session::open(&channel).await;
    // Reports and image requests for tasks of other nodes are ignored.
    for (sequence, task) in (1..).zip(&tasks) {
        session.request_image(task).await;
        session.report(sequence, task, TaskState::Failed).await;
        loop {
            match session.next().await {
                manager_message::Message::Ack(ack) => {
                    assert_eq!(ack.sequence, sequence);
                    break;
                }
                manager_message::Message::Assignments(set) => assert_no_foreign_objects(&set),
                manager_message::Message::Node(notice) => {
                    let node = notice.node.unwrap();
                    assert_eq!(node.id, identity.node_id().to_string());
                }
                manager_message::Message::Started(_)
                | manager_message::Message::Heartbeat(_)
                | manager_message::Message::Probe(_)
                | manager_message::Message::CheckNetworks(_) => {}
                manager_message::Message::RouteKeys(keys) => {
                    assert_eq!(keys, wire::RouteKeys::default())
                }
                manager_message::Message::Measure(_) => panic!("no service has autoscaling"),
                manager_message::Message::ImageSource(_)
                | manager_message::Message::ImagePermission(_) => {
                    panic!("the node received an image of another node's task")
                }
                manager_message::Message::ContainerPermission(_)
                | manager_message::Message::ConfirmEndpoints(_)
                | manager_message::Message::ContainersAttached(_)
                | manager_message::Message::EventsAck(_) => panic!("nothing requested this"),
            }
        }
    }
    let tasks_after = cluster.wait_for_tasks("web", 4).await.unwrap();
    let ids = |tasks: &[Task]| tasks.iter().map(|task| task.id).collect::<Vec<_>>();
    assert_eq!(ids(&tasks_after), ids(&tasks), "no task was replaced");
    assert!(tasks_after.iter().all(|task| task.status.message != FORGED_STATUS));
    cluster.shutdown().await;
}

/// This node has no tasks, so any assigned object belongs to another node.
fn assert_no_foreign_objects(set: &wire::Assignments) {
    for change in &set.changes {
        use assignment_change::Change;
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
    let broker = LogBrokerClient::new(as_node(&identity, machine).await);
    let (lines, messages) = mpsc::channel(16);
    let mut requests = broker.publish(ReceiverStream::new(messages)).await.unwrap();
    // The attacker knows no ID of a log subscription, so it guesses until it is disconnected.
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
        if lines.send(message).await.is_err() {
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
    // It does not receive requests for the logs of other tasks.
    let received = tokio::time::timeout(Duration::from_millis(200), requests.message()).await;
    if let Ok(Ok(Some(order))) = received {
        assert!(!matches!(order.message, Some(broker_message::Message::Open(_))), "{order:?}");
    }
    cluster.shutdown().await;
}
