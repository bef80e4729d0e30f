//! Role changes: the role in the store applies immediately, also on open connections.

use anyhow::Context as _;
use proto::control::RemoveNodeRequest;
use proto::raft::HealthRequest;
use proto::raft::raft_client::RaftClient;
use swarm_tests::cluster::{Cluster, assert_eventually};
use tonic::Code;
use types::NodeRole;

use crate::security::caller::{
    EMPTY_MESSAGE, INVALID_MESSAGE, call, connect_as_node, join_without_daemon,
};

/// After a demotion, the old certificate still names the manager role until it expires, but the
/// role in the store applies. After another promotion, the node is a manager again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_manager_has_worker_permissions() {
    const DEMOTED: usize = 2;
    let mut cluster = Cluster::new().managers(3).start().await.unwrap();
    // The test keeps a copy of the third manager's certificate, which is never renewed.
    let old_identity = cluster.machines[DEMOTED].identity().unwrap();
    assert_eq!(old_identity.role(), NodeRole::Manager);
    let node_id = old_identity.node_id();
    let leader = cluster.wait_for_leader().await.unwrap();
    // The requests go to a manager that keeps its role: the leader, unless that is the third one.
    let remaining = if leader == DEMOTED { 0 } else { leader };
    let channel = connect_as_node(&old_identity, &cluster.machines[remaining]).await;
    let raft = RaftClient::new(channel.clone());
    raft.health(HealthRequest {}).await.unwrap();
    cluster.machines[remaining].set_role(node_id, NodeRole::Worker).await.unwrap();
    assert_eventually("the refusal", async || {
        let status =
            raft.clone().health(HealthRequest {}).await.err().context("it is a manager")?;
        anyhow::ensure!(status.code() == Code::PermissionDenied, "{status}");
        anyhow::ensure!(status.message().starts_with("a worker may not"), "{status}");
        Ok(())
    })
    .await;
    // It keeps the permissions of a worker, so that an honest node can obtain its new certificate:
    // the call passes authorization, and only fails because of its invalid message.
    let path = "/swarm.ca.v1.Ca/IssueNodeCertificate";
    let status = call(&channel, path, INVALID_MESSAGE).await.unwrap_err();
    assert_ne!(status.code(), Code::PermissionDenied, "{status}");

    // Any manager can promote the node again. After its restart, it has a manager's certificate.
    let other = &cluster.machines[1 - remaining];
    other.set_role(node_id, NodeRole::Manager).await.unwrap();
    cluster.machines[DEMOTED].stop_daemon().await;
    cluster.machines[DEMOTED].start_daemon().await.unwrap();
    assert_eventually("the new certificate", async || {
        let renewed = cluster.machines[DEMOTED].identity()?;
        anyhow::ensure!(renewed.role() == NodeRole::Manager, "still a worker's");
        let machine = &cluster.machines[remaining];
        let raft = RaftClient::new(connect_as_node(&renewed, machine).await);
        raft.health(HealthRequest {}).await?;
        Ok(())
    })
    .await;
    cluster.shutdown().await;
}

/// The node is rejected on the connection that it opened before its removal.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_is_rejected_immediately_with_reason() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let channel = connect_as_node(&identity, machine).await;
    let session_path = "/swarm.dispatcher.v1.Dispatcher/Session";
    // Before the removal, the call passes authorization and only fails because of its message.
    let status = call(&channel, session_path, INVALID_MESSAGE).await.unwrap_err();
    assert_ne!(status.code(), Code::PermissionDenied, "{status}");
    let request = RemoveNodeRequest { key: identity.node_id().to_string(), force: true };
    let control = machine.control().await.unwrap();
    control.remove_node(request).await.unwrap();
    for path in [session_path, "/swarm.ca.v1.Ca/GetRootCertificate"] {
        assert_eventually("the refusal", async || {
            let status = call(&channel, path, EMPTY_MESSAGE).await.expect_err("it is removed");
            anyhow::ensure!(status.code() == Code::PermissionDenied, "{status}");
            anyhow::ensure!(status.message().contains("has been removed"), "{status}");
            Ok(())
        })
        .await;
    }
    cluster.shutdown().await;
}
