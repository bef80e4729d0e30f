//! Role changes: the role in the store applies immediately, also on open connections.

use proto::control::RemoveNodeRequest;
use proto::raft::HealthRequest;
use proto::raft::raft_client::RaftClient;
use swarm_tests::cluster::{Cluster, assert_eventually};
use tonic::Code;
use types::NodeRole;

use crate::security::caller::{INVALID_MESSAGE, as_node, call, join_without_daemon};

/// The certificate contains the manager role for 90 days, but the role in the store applies.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn demoted_manager_has_worker_permissions() {
    let mut cluster = Cluster::new().managers(3).start().await.unwrap();
    // Copy its certificate before it is demoted, so that it is never renewed.
    let old_identity = cluster.machines[2].identity().unwrap();
    assert_eq!(old_identity.role(), NodeRole::Manager);
    let leader = cluster.leader().await.unwrap();
    // The requests go to a manager that keeps its role: the leader, unless that is the third one.
    let manager = if leader == 2 { 0 } else { leader };
    let channel = as_node(&old_identity, &cluster.machines[manager]).await;
    let raft = RaftClient::new(channel.clone());
    raft.health(HealthRequest {}).await.unwrap();
    cluster.machines[manager].set_role(old_identity.node_id(), NodeRole::Worker).await.unwrap();
    assert_eventually("the refusal", async || {
        let refused = raft.clone().health(HealthRequest {}).await;
        let Err(status) = refused else {
            anyhow::bail!("it is still a manager");
        };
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

    // After another promotion, the node obtains a certificate with which it acts as a manager.
    let id = old_identity.node_id();
    let other = &cluster.machines[if manager == 0 { 1 } else { 0 }];
    other.set_role(id, NodeRole::Manager).await.unwrap();
    cluster.machines[2].power_off().await;
    cluster.machines[2].power_on().await.unwrap();
    assert_eventually("the new certificate", async || {
        let renewed = cluster.machines[2].identity()?;
        anyhow::ensure!(renewed.role() == NodeRole::Manager, "still a worker's");
        let machine = &cluster.machines[manager];
        let raft = RaftClient::new(as_node(&renewed, machine).await);
        raft.health(HealthRequest {}).await?;
        Ok(())
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_is_rejected_immediately_with_reason() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    let identity = join_without_daemon(&cluster, NodeRole::Worker).await;
    let channel = as_node(&identity, machine).await;
    let path = "/swarm.dispatcher.v1.Dispatcher/Session";
    // Before the removal, the call passes authorization and only fails because of its message.
    let status = call(&channel, path, INVALID_MESSAGE).await.unwrap_err();
    assert_ne!(status.code(), Code::PermissionDenied, "{status}");
    let request = RemoveNodeRequest { key: identity.node_id().to_string(), force: true };
    let control = machine.control().await.unwrap();
    control.remove_node(request).await.unwrap();
    for path in [path, "/swarm.ca.v1.Ca/GetRootCertificate"] {
        assert_eventually("the refusal", async || {
            let status = call(&channel, path, &[]).await.expect_err("it is removed");
            anyhow::ensure!(status.code() == Code::PermissionDenied, "{status}");
            anyhow::ensure!(status.message().contains("has been removed"), "{status}");
            Ok(())
        })
        .await;
    }
    cluster.shutdown().await;
}
