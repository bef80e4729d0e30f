//! Recovery of a swarm: a manager forms a new Raft group from its own copy of the state.

use proto::daemon::ForceNewClusterRequest;
use proto::daemon::daemon_client::DaemonClient;
use swarm_tests::cluster::{Cluster, assert_eventually};
use swarmd::LocalNodeState;

/// A client disconnects, for example, when its user presses Ctrl-C.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_is_completed_if_the_client_disconnects() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    let mut status = machine.daemon().unwrap().view();
    let client = DaemonClient::new(machine.channel().await.unwrap());
    let request = ForceNewClusterRequest { force: true, ..ForceNewClusterRequest::default() };
    // Abandon the request as soon as the state PENDING shows that the recovery has begun.
    tokio::select! {
        recovered = client.force_new_cluster(request) => panic!("{recovered:?}"),
        _ = status.wait_for(|status| status.state == LocalNodeState::Pending) => {}
    }
    drop(client);
    assert_eventually("the manager", async || machine.view_as_manager().await).await;
    machine.create_service("web", 1).await.unwrap();
    cluster.wait_for_tasks("web", 1).await.unwrap();
    cluster.shutdown().await;
}
