//! Restarts of daemons. `Cluster::machines` has the managers first, then the workers.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_swarm_keeps_its_state() {
    let mut cluster = Cluster::new().managers(3).workers(1).start().await.unwrap();
    cluster.machines[0].create_service("web", 8).await.unwrap();
    cluster.wait_for_tasks("web", 8).await.unwrap();
    let containers: Vec<_> =
        cluster.machines.iter().map(|machine| machine.executor.running()).collect();
    let ids_before: Vec<_> =
        cluster.machines.iter().map(|machine| machine.node_id().unwrap()).collect();
    for machine in &mut cluster.machines {
        machine.power_off().await;
    }
    for machine in &mut cluster.machines {
        machine.power_on().await.unwrap();
    }
    cluster.ready(4).await.unwrap();
    cluster.wait_for_tasks("web", 8).await.unwrap();
    for (machine, before) in cluster.machines.iter().zip(containers) {
        assert_eq!(machine.executor.running(), before, "{}", machine.name);
    }
    let ids_after: Vec<_> =
        cluster.machines.iter().map(|machine| machine.node_id().unwrap()).collect();
    assert_eq!(ids_before, ids_after, "all nodes keep their IDs");
    cluster.machines[1].scale("web", 9).await.unwrap();
    cluster.wait_for_tasks("web", 9).await.unwrap();
    cluster.shutdown().await;
}

async fn is_ready(cluster: &Cluster, id: NodeId) -> anyhow::Result<bool> {
    let nodes = cluster.a_manager().await?.nodes().await?;
    let mut ready = nodes.iter().filter(|node| node_state(node) == NodeState::Ready);
    Ok(ready.any(|view| view.node.as_ref().is_some_and(|node| node.id == id.to_string())))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_worker_finds_managers_that_joined_later() {
    let mut cluster = Cluster::new().managers(1).workers(1).start().await.unwrap();
    for name in ["m2", "m3"] {
        cluster.join(name, NodeRole::Manager).await.unwrap();
    }
    let worker = cluster.machines[1].node_id().unwrap();
    assert_eventually("the worker to know all managers", async || {
        let managers = cluster.machines[1].daemon()?.view().borrow().managers.len();
        ensure!(managers == 3, "it knows {managers}");
        Ok(())
    })
    .await;
    // The manager that the worker joined is off for good.
    cluster.machines[1].power_off().await;
    cluster.machines[0].power_off().await;
    assert_eventually("the managers to notice", async || {
        ensure!(!is_ready(&cluster, worker).await?, "the worker is ready");
        Ok(())
    })
    .await;
    cluster.machines[1].power_on().await.unwrap();
    assert_eventually("the worker to return", async || {
        ensure!(is_ready(&cluster, worker).await?, "the worker is not ready");
        Ok(())
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test]
async fn state_directory_is_used_by_one_daemon() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let mut options = cluster.machines[0].options();
    options.socket.set_extension("other"); // Only the state directory is shared.
    let refused = Daemon::start(options).await.err().unwrap();
    assert!(refused.to_string().contains("in use"), "{refused}");
    cluster.machines[0].self_view().await.unwrap();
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
    machine.power_off().await;

    // Forcing a new Raft group appends an entry to the log, here one with a higher feature level.
    let state_dir = machine.options().state_dir;
    let files = identity::NodeFiles::open(state_dir.join("certificates")).unwrap();
    let stored_key = files.key_file().unwrap().unwrap().raft_dek().unwrap();
    let log_key = raft::DataKey::new(*stored_key.unwrap().bytes());
    let newer =
        types::Cluster { feature_level: types::FEATURE_LEVEL + 1, ..types::testing::cluster() };
    let change = store::codec::encode_transaction(&store::Transaction {
        now: types::Timestamp::from_secs(1),
        actions: vec![store::Action::Update(newer.into())],
    });
    let member_id = 1;
    let options = raft::Options::new(state_dir.join("raft"), member_id, log_key);
    let written = raft::force_new_group(options, "127.0.0.1:1".to_owned(), Box::new(|_| change));
    written.await.unwrap();

    machine.power_on().await.unwrap();
    assert_eventually("the error", async || {
        let error = machine.daemon()?.view().borrow().error.clone();
        ensure!(error.contains("install a newer version"), "{error:?}");
        Ok(())
    })
    .await;
    assert!(!state_dir.join("removed").exists(), "the log must not be set aside");
    assert_eq!(machine.executor.running(), containers);
    cluster.shutdown().await;
}
