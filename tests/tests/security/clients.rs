//! Remote clients: permissions of readers and operators, and revocation.

use proto::control::control_client::ControlClient;
use proto::control::{
    CreateJoinTokenRequest, GetClusterRequest, ListJoinTokensRequest, ListNodesRequest,
    RemoveClientRequest, RotateJoinTokenRequest, WatchServiceRequest,
};
use swarm_tests::cluster::{Cluster, assert_eventually};
use tonic::Code;
use types::access::ClientRole;

use crate::security::caller::{as_client, client};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_operators_see_join_tokens() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    let local = machine.control().await.unwrap();
    let request = CreateJoinTokenRequest { name: "batch".to_owned(), ..Default::default() };
    local.create_join_token(request).await.unwrap();
    for (role, is_privileged) in [(ClientRole::Reader, false), (ClientRole::Operator, true)] {
        let credential = client(machine, &role.to_string(), role).await;
        let control = ControlClient::new(as_client(&credential, machine).await);
        let response = control.get_cluster(GetClusterRequest {}).await.unwrap();
        let view = response.cluster.unwrap();
        assert_eq!(view.worker_token.is_empty(), !is_privileged, "{role}");
        assert_eq!(view.manager_token.is_empty(), !is_privileged, "{role}");
        let response = control.list_join_tokens(ListJoinTokensRequest {}).await;
        let tokens = response.unwrap().tokens;
        assert_eq!(tokens.len(), 1);
        assert_eq!(tokens[0].token.is_empty(), !is_privileged, "{role}");
        let rotated = control.rotate_join_token(RotateJoinTokenRequest::default()).await;
        assert_eq!(rotated.is_ok(), is_privileged, "{role}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_closes_client_connections() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    machine.create_service("web", 1).await.unwrap();
    let credential = client(machine, "ci", ClientRole::Operator).await;
    let control = ControlClient::new(as_client(&credential, machine).await);
    let watch = WatchServiceRequest { key: "web".to_owned() };
    let mut progress = control.watch_service(watch).await.unwrap();
    progress.message().await.unwrap().expect("the stream is open before the revocation");
    let local = machine.control().await.unwrap();
    local.remove_client(RemoveClientRequest { key: "ci".to_owned() }).await.unwrap();
    // The stream may contain another change before it ends.
    let ended = async { while let Ok(Some(_)) = progress.message().await {} };
    tokio::time::timeout(swarm_tests::cluster::TIMEOUT, ended).await.unwrap();
    assert_eventually("the refusal", async || {
        let refused = control.clone().list_nodes(ListNodesRequest::default()).await;
        let status = refused.expect_err("it is revoked");
        anyhow::ensure!(status.code() == Code::PermissionDenied, "{status}");
        anyhow::ensure!(status.message().contains("is not registered"), "{status}");
        Ok(())
    })
    .await;
    cluster.shutdown().await;
}
