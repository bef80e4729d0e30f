//! Remote clients: permissions of readers and operators, and revocation.

use proto::control::control_client::ControlClient;
use proto::control::{
    CreateJoinTokenRequest, GetClusterRequest, ListJoinTokensRequest, ListNodesRequest,
    RemoveClientRequest, RotateJoinTokenRequest, WatchServiceRequest,
};
use swarm_tests::cluster::{Cluster, TIMEOUT, assert_eventually};
use tonic::Code;
use types::access::ClientRole;

use crate::security::caller::{connect_as_client, register_client};

/// Readers can neither see nor rotate them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_operators_see_join_tokens() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    let local = machine.control().await.unwrap();
    let request = CreateJoinTokenRequest { name: "batch".to_owned(), ..Default::default() };
    local.create_join_token(request).await.unwrap();
    for (role, is_privileged) in [(ClientRole::Reader, false), (ClientRole::Operator, true)] {
        let credential = register_client(machine, &role.to_string(), role).await;
        let control = ControlClient::new(connect_as_client(&credential, machine).await);
        let view = control.get_cluster(GetClusterRequest {}).await.unwrap().cluster.unwrap();
        let tokens = control.list_join_tokens(ListJoinTokensRequest {}).await.unwrap().tokens;
        assert_eq!(tokens.len(), 1);
        for token in [&view.worker_token, &view.manager_token, &tokens[0].token] {
            let is_shown = !token.is_empty();
            assert_eq!(is_shown, is_privileged, "{role}");
        }
        let rotated = control.rotate_join_token(RotateJoinTokenRequest::default()).await;
        assert_eq!(rotated.is_ok(), is_privileged, "{role}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revocation_closes_client_connections() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    let replicas = 1;
    machine.create_service("web", replicas).await.unwrap();
    let credential = register_client(machine, "ci", ClientRole::Operator).await;
    let control = ControlClient::new(connect_as_client(&credential, machine).await);
    let watch = WatchServiceRequest { key: "web".to_owned() };
    let mut progress = control.watch_service(watch).await.unwrap();
    progress.message().await.unwrap().expect("the stream is open before the revocation");
    let local = machine.control().await.unwrap();
    local.remove_client(RemoveClientRequest { key: "ci".to_owned() }).await.unwrap();
    // The stream may contain another change before it ends.
    let ended = async { while let Ok(Some(_)) = progress.message().await {} };
    tokio::time::timeout(TIMEOUT, ended).await.unwrap();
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
