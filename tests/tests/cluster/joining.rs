//! Joining and leaving. `Cluster::machines` has the managers first, then the workers.

use super::*;

const FORCE: bool = true;
const NO_FORCE: bool = false;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leaving() {
    let cluster = Cluster::new().managers(3).workers(1).start().await.unwrap();
    let machines = &cluster.machines;
    machines[0].create_service("web", 8).await.unwrap();
    cluster.wait_for_tasks("web", 8).await.unwrap();

    // A worker leaves without force.
    let worker = &machines[3];
    worker.daemon().unwrap().leave(NO_FORCE).await.unwrap();
    assert!(worker.executor.running().is_empty(), "its containers are removed");
    let view = worker.daemon().unwrap().view().borrow().clone();
    assert_eq!(view.state, LocalNodeState::Inactive);
    let again = worker.daemon().unwrap().leave(NO_FORCE).await.unwrap_err();
    assert!(matches!(again, Error::NotMember), "{again}");
    assert_eventually("the node that left to be down", async || {
        let nodes = machines[0].nodes().await?;
        let statuses = nodes.into_iter().filter_map(|view| view.node?.status);
        let left = statuses.filter(|status| status.message == "node left the swarm").count();
        ensure!(left == 1, "no node is marked as having left");
        Ok(())
    })
    .await;

    // A manager only leaves with force.
    let leader = cluster.leader().await.unwrap();
    let daemon = machines[leader].daemon().unwrap();
    let refused = daemon.leave(NO_FORCE).await.unwrap_err();
    assert!(refused.to_string().contains("--force"), "{refused}");
    daemon.leave(FORCE).await.unwrap();
    cluster.wait_for_tasks("web", 8).await.unwrap();

    // The remaining managers have quorum, because the leaving one was removed first.
    let remaining: Vec<_> = (0..3).filter(|index| *index != leader).collect();
    machines[remaining[0]].daemon().unwrap().leave(FORCE).await.unwrap();
    let last = &machines[remaining[1]];
    assert_eventually("the last manager to lead", async || {
        ensure!(last.self_view().await?.leader, "it is not the leader");
        Ok(())
    })
    .await;
    let refused = last.daemon().unwrap().leave(NO_FORCE).await.unwrap_err();
    assert!(refused.to_string().contains("last manager"), "{refused}");
    last.daemon().unwrap().leave(FORCE).await.unwrap();
    let view = last.daemon().unwrap().view().borrow().clone();
    assert_eq!(view.state, LocalNodeState::Inactive);
    let init = Init { listen_addr: "127.0.0.1:0".to_owned(), ..Init::default() };
    last.daemon().unwrap().init(init).await.unwrap();
    assert!(last.tasks("web").await.is_err(), "no state of the previous swarm remains");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_with_invalid_token_leaves_no_state() {
    let mut cluster = Cluster::new().managers(1).start().await.unwrap();
    let index = cluster.add_machine("late").await.unwrap();
    let manager = &cluster.machines[0];
    let joiner = &cluster.machines[index];
    let remote = manager.advertise_addr().unwrap();
    let valid_token = cluster.token(NodeRole::Worker).await.unwrap();
    // A token is `SWMTKN-1-DIGEST-SECRET`: 50 characters of digest and 25 of secret.
    let secret_start = valid_token.len() - 25;
    let wrong_secret = format!("{}{}", &valid_token[..secret_start], "0".repeat(25));
    let wrong_digest = format!("SWMTKN-1-{}-{}", "1".repeat(50), &valid_token[secret_start..]);
    for (token, expected_error) in [
        ("", "empty"),
        ("nonsense", "join token"),
        (&valid_token[..valid_token.len() - 1], "incomplete"),
        (&wrong_secret, "valid join token"),
        (&wrong_digest, "does not match the root CA"),
    ] {
        let refused = joiner.join(token, &remote).await.unwrap_err().to_string();
        assert!(refused.contains(expected_error), "{token}: {refused}");
        assert_eq!(joiner.daemon().unwrap().view().borrow().state, LocalNodeState::Inactive);
    }
    // Nothing listens on port 1.
    let unreachable = joiner.join(&valid_token, "127.0.0.1:1").await.unwrap_err();
    assert!(format!("{unreachable:#}").contains("127.0.0.1:1"), "{unreachable:#}");
    assert_eq!(manager.nodes().await.unwrap().len(), 1);

    // After a rotation, only the new token is valid.
    let request = RotateJoinTokenRequest { role: objects::NodeRole::Worker.into() };
    let control = manager.control().await.unwrap();
    let new_token = control.rotate_join_token(request).await.unwrap().token;
    joiner.join(&valid_token, &remote).await.unwrap_err();
    joiner.join(&new_token, &remote).await.unwrap();
    cluster.ready(2).await.unwrap();
    for machine in &cluster.machines {
        let again = machine.join(&new_token, &remote).await.unwrap_err().to_string();
        assert!(again.contains("already part of a swarm"), "{again}");
        let again = machine.daemon().unwrap().init(Init::default()).await.unwrap_err();
        assert!(matches!(again, Error::AlreadyMember), "{again}");
    }
    cluster.shutdown().await;
}
