//! Restarts and second starts of daemons. `Cluster::machines` has the managers first.

use anyhow::ensure;
use swarm_tests::cluster::{Cluster, assert_eventually, node_state, wait_until};
use swarmd::Daemon;
use types::node::NodeState;
use types::{NodeId, NodeRole};

fn node_ids(cluster: &Cluster) -> Vec<NodeId> {
    cluster.machines.iter().map(|machine| machine.node_id().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_swarm_keeps_its_state() {
    let mut cluster = Cluster::new().managers(3).workers(1).start().await.unwrap();
    cluster.extend_grace_period().await.unwrap();
    cluster.machines[0].create_service("web", 8).await.unwrap();
    cluster.wait_for_tasks("web", 8).await.unwrap();
    let containers: Vec<_> =
        cluster.machines.iter().map(|machine| machine.executor.running()).collect();
    let ids_before = node_ids(&cluster);
    for machine in &mut cluster.machines {
        machine.stop_daemon().await;
    }
    for machine in &mut cluster.machines {
        machine.start_daemon().await.unwrap();
    }
    cluster.ready(cluster.machines.len()).await.unwrap();
    cluster.wait_for_tasks("web", 8).await.unwrap();
    for (machine, before) in cluster.machines.iter().zip(containers) {
        assert_eq!(machine.executor.running(), before, "{}", machine.name);
    }
    assert_eq!(ids_before, node_ids(&cluster), "all nodes keep their IDs");
    // The swarm accepts writes again.
    cluster.machines[1].scale("web", 9).await.unwrap();
    cluster.wait_for_tasks("web", 9).await.unwrap();
    cluster.shutdown().await;
}

async fn is_ready(cluster: &Cluster, id: NodeId) -> anyhow::Result<bool> {
    let views = cluster.any_manager().await?.nodes().await?;
    let ready = views.into_iter().filter(|view| node_state(view) == NodeState::Ready);
    Ok(ready.filter_map(|view| view.node).any(|node| node.id == id.to_string()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_worker_finds_managers_that_joined_later() {
    const FIRST_MANAGER: usize = 0;
    const WORKER: usize = 1;
    let mut cluster = Cluster::new().managers(1).workers(1).start().await.unwrap();
    for name in ["m2", "m3"] {
        cluster.join(name, NodeRole::Manager).await.unwrap();
    }
    let worker = cluster.machines[WORKER].node_id().unwrap();
    assert_eventually("the worker to know all managers", async || {
        let known = cluster.machines[WORKER].local_status()?.managers;
        ensure!(known.len() == 3, "it knows {known:?}");
        Ok(())
    })
    .await;
    // The worker stops for a while, and the manager that it joined stops for good.
    cluster.machines[WORKER].stop_daemon().await;
    cluster.machines[FIRST_MANAGER].stop_daemon().await;
    wait_until("the managers to notice", async || Ok(!is_ready(&cluster, worker).await?)).await;
    cluster.machines[WORKER].start_daemon().await.unwrap();
    wait_until("the worker to return", async || is_ready(&cluster, worker).await).await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn state_directory_is_used_by_one_daemon() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let mut options = cluster.machines[0].options();
    options.socket.set_extension("other"); // Only the state directory is shared.
    let refused = Daemon::start(options).await.err().unwrap();
    assert!(refused.to_string().contains("in use"), "{refused}");
    cluster.machines[0].view_as_manager().await.expect("the first daemon still answers");
    cluster.shutdown().await;
}

/// After a downgrade, a manager finds a Raft log that a newer daemon has written. It must report
/// an error and keep the log, although it could fetch a new copy from the other managers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_of_a_newer_version_is_kept() {
    let mut cluster = Cluster::new().managers(3).start().await.unwrap();
    cluster.machines[0].create_service("web", 3).await.unwrap();
    cluster.wait_for_tasks("web", 3).await.unwrap();
    let machine = &mut cluster.machines[2];
    let containers = machine.executor.running();
    machine.stop_daemon().await;

    // Forcing a new Raft group appends an entry to the log, here one with a higher feature level.
    let state_dir = machine.options().state_dir;
    let files = identity::NodeFiles::open(state_dir.join("certificates")).unwrap();
    let key_file = files.key_file().unwrap().expect("the manager has a key file");
    let stored_key = key_file.raft_dek().unwrap().expect("the file has the key of the Raft log");
    let log_key = raft::DataKey::new(*stored_key.bytes());
    let newer =
        types::Cluster { feature_level: types::FEATURE_LEVEL + 1, ..types::testing::cluster() };
    let change = store::codec::encode_transaction(&store::Transaction {
        now: types::Timestamp::from_secs(1),
        actions: vec![store::Action::Update(newer.into())],
    });
    // The member ID and the address are arbitrary. The closure supplies the entry.
    let member_id = 1;
    let options = raft::Options::new(state_dir.join("raft"), member_id, log_key);
    raft::force_new_group(options, "127.0.0.1:1".to_owned(), Box::new(|_| change)).await.unwrap();

    machine.start_daemon().await.unwrap();
    assert_eventually("the error", async || {
        let error = machine.local_status()?.error;
        ensure!(error.contains("install a newer version"), "{error:?}");
        Ok(())
    })
    .await;
    assert!(!state_dir.join("removed").exists(), "the log must not be set aside");
    assert_eq!(machine.executor.running(), containers);
    cluster.shutdown().await;
}
