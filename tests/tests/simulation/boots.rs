//! Workers that reboot, and machines that start from a copy of a worker's disk.

use std::time::Duration;

use swarm_tests::simulation::Simulation;
use tokio::time::sleep;
use types::Node;
use types::node::{Availability, NodeState};
use types::reboot::PendingReboot;

use super::{containers_match_tasks, web_nodes};

fn worker_node(cluster: &Simulation) -> Node {
    let state = cluster.leading_manager().unwrap().store().state();
    Node::clone(state.node(cluster.workers[0].node_id).unwrap())
}

fn runs_web(cluster: &Simulation) -> bool {
    web_nodes(cluster).len() == 1 && containers_match_tasks(cluster)
}

async fn start() -> Simulation {
    let cluster = Simulation::start(1, 1).await;
    cluster.create_service("web", 1).await;
    cluster.until("the task runs", runs_web).await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn rebooted_node_returns_to_service_without_a_client() {
    let mut cluster = start().await;
    let Node { id, meta, mut spec, .. } = worker_node(&cluster);
    PendingReboot::begin(&mut spec, &cluster.workers[0].boot_id);
    let api = cluster.leading_manager().unwrap().api();
    api.update_node(id, meta.version, spec).await.unwrap();
    cluster.until("the task has stopped", |cluster| web_nodes(cluster).is_empty()).await;

    let managers = cluster.addrs();
    cluster.workers[0].restart(managers.clone());
    sleep(Duration::from_secs(15)).await;
    assert_eq!(worker_node(&cluster).spec.availability, Availability::Drain);

    cluster.workers[0].reboot(managers);
    cluster.until("the task runs again", runs_web).await;
    assert!(!PendingReboot::is_marked(&worker_node(&cluster).spec));
}

#[tokio::test(start_paused = true)]
async fn copy_of_a_disk_does_not_displace_its_original() {
    let mut cluster = start().await;
    let containers = cluster.workers[0].executor.running();
    let managers = cluster.addrs();
    let mut copy = cluster.workers[0].start_copy("copy", managers.clone());
    sleep(Duration::from_secs(60)).await;
    let node = worker_node(&cluster);
    assert_eq!((node.status.state, node.status.copies.len()), (NodeState::Ready, 1));
    assert!(node.status.copies[0].starts_with("copy"), "{:?}", node.status.copies);
    assert_eq!(cluster.workers[0].executor.running(), containers);

    // The copy does not use the absence of the original either.
    cluster.workers[0].kill_daemon();
    sleep(Duration::from_secs(30)).await;
    cluster.workers[0].reboot(managers);
    cluster.until("the task runs again", runs_web).await;
    assert!(copy.executor.running().is_empty());
    assert_ne!(worker_node(&cluster).hostname(), "copy");

    cluster.until("the copy is named", |all| !worker_node(all).status.copies.is_empty()).await;
    copy.kill_daemon();
    cluster.until("the copy is gone", |all| worker_node(all).status.copies.is_empty()).await;
}
