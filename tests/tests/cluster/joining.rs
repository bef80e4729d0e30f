//! Joining and leaving. `Cluster::machines` has the managers first, then the workers.

use anyhow::ensure;
use proto::control::RotateJoinTokenRequest;
use proto::objects;
use swarm_tests::cluster::{Cluster, assert_eventually, wait_until};
use swarmd::{Error, Init, LocalNodeState};
use types::NodeRole;

/// Values for the parameter `force` of `Daemon::leave`.
const FORCE: bool = true;
const NO_FORCE: bool = false;

/// The lengths of the parts of a token, which is `SWMTKN-1-DIGEST-SECRET`.
const DIGEST_CHARS: usize = 50;
const SECRET_CHARS: usize = 25;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workers_leave_freely_and_managers_only_by_force() {
    let cluster = Cluster::new().managers(3).workers(1).start().await.unwrap();
    let [managers @ .., worker] = &cluster.machines[..] else { panic!("four machines") };
    managers[0].create_service("web", 8).await.unwrap();
    cluster.wait_for_tasks("web", 8).await.unwrap();

    // A worker leaves without force.
    worker.daemon().unwrap().leave(NO_FORCE).await.unwrap();
    assert!(worker.executor.running().is_empty(), "its containers are removed");
    assert_eq!(worker.local_status().unwrap().state, LocalNodeState::Inactive);
    let refused = worker.daemon().unwrap().leave(NO_FORCE).await.unwrap_err();
    assert!(matches!(refused, Error::NotMember), "{refused}");
    assert_eventually("the node that left to be down", async || {
        let nodes = managers[0].nodes().await?;
        let statuses = nodes.into_iter().filter_map(|view| view.node?.status);
        let left = statuses.filter(|status| status.message == "node left the swarm");
        ensure!(left.count() == 1, "no node is marked as having left");
        Ok(())
    })
    .await;

    // A manager only leaves with force.
    let leader = cluster.wait_for_leader().await.unwrap();
    let daemon = managers[leader].daemon().unwrap();
    let refused = daemon.leave(NO_FORCE).await.unwrap_err();
    assert!(refused.to_string().contains("--force"), "{refused}");
    daemon.leave(FORCE).await.unwrap();
    cluster.wait_for_tasks("web", 8).await.unwrap();

    // A manager leaves the Raft group before it stops, so even the last one keeps a quorum.
    let remaining: Vec<_> = (0..managers.len()).filter(|index| *index != leader).collect();
    managers[remaining[0]].daemon().unwrap().leave(FORCE).await.unwrap();
    let last = &managers[remaining[1]];
    wait_until("the last manager to lead", async || Ok(last.view_as_manager().await?.leader)).await;
    let refused = last.daemon().unwrap().leave(NO_FORCE).await.unwrap_err();
    assert!(refused.to_string().contains("last manager"), "{refused}");
    last.daemon().unwrap().leave(FORCE).await.unwrap();
    assert_eq!(last.local_status().unwrap().state, LocalNodeState::Inactive);
    // Afterwards, it can create a new swarm.
    let init = Init { listen_addr: "127.0.0.1:0".to_owned(), ..Init::default() };
    last.daemon().unwrap().init(init).await.unwrap();
    assert!(last.tasks("web").await.is_err(), "no state of the previous swarm remains");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_a_valid_token_joins_and_failed_joins_leave_no_state() {
    let mut cluster = Cluster::new().managers(1).start().await.unwrap();
    let index = cluster.add_machine("late").await.unwrap();
    let manager = &cluster.machines[0];
    let joiner = &cluster.machines[index];
    let manager_addr = manager.advertise_addr().unwrap();
    let valid_token = cluster.join_token(NodeRole::Worker).await.unwrap();
    let (start, secret) = valid_token.split_at(valid_token.len() - SECRET_CHARS);
    let wrong_secret = format!("{start}{}", "0".repeat(SECRET_CHARS));
    let wrong_digest = format!("SWMTKN-1-{}-{secret}", "1".repeat(DIGEST_CHARS));
    for (token, expected_error) in [
        ("", "empty"),
        ("nonsense", "join token"),
        (&valid_token[..valid_token.len() - 1], "incomplete"),
        (&wrong_secret, "valid join token"),
        (&wrong_digest, "does not match the root CA"),
    ] {
        let refused = joiner.join(token, &manager_addr).await.unwrap_err().to_string();
        assert!(refused.contains(expected_error), "{token}: {refused}");
        assert_eq!(joiner.local_status().unwrap().state, LocalNodeState::Inactive);
    }
    // Nothing listens on port 1.
    let unreachable = joiner.join(&valid_token, "127.0.0.1:1").await.unwrap_err();
    assert!(format!("{unreachable:#}").contains("127.0.0.1:1"), "{unreachable:#}");
    assert_eq!(manager.nodes().await.unwrap().len(), 1);

    // After a rotation, only the new token is valid.
    let request = RotateJoinTokenRequest { role: objects::NodeRole::Worker.into() };
    let control = manager.control().await.unwrap();
    let new_token = control.rotate_join_token(request).await.unwrap().token;
    joiner.join(&valid_token, &manager_addr).await.unwrap_err();
    joiner.join(&new_token, &manager_addr).await.unwrap();
    cluster.ready(cluster.machines.len()).await.unwrap();
    for machine in &cluster.machines {
        let join_error = machine.join(&new_token, &manager_addr).await.unwrap_err().to_string();
        assert!(join_error.contains("already part of a swarm"), "{join_error}");
        let init_error = machine.daemon().unwrap().init(Init::default()).await.unwrap_err();
        assert!(matches!(init_error, Error::AlreadyMember), "{init_error}");
    }
    cluster.shutdown().await;
}
