//! Certificates in a whole cluster: renewal, expiry while a node is off, and root rotation.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, ensure};
use proto::control::{
    ClusterView, GetClusterRequest, NodeView, RotateRootRequest, UpdateNodeRequest,
};
use swarm_tests::cluster::{Cluster, Machine, assert_eventually};
use swarmd::RaftTiming;
use test_machine::{number_from_env, short_or_long};
use types::{ClusterSpec, Task};

/// Validity of certificates in the renewal test in seconds; override with `SWARM_TEST_CERT_LIFE`. A
/// node has at least a fifth of it for its renewal, for which a busy machine needs a second or more.
const VALIDITY_DEFAULT_SECS: u64 = 20;

/// Long election timeouts prevent elections on a busy machine, during which writes would fail.
const TIMING: RaftTiming =
    RaftTiming { heartbeat_ms: 200, election_min_ms: 5_000, election_max_ms: 6_000 };

async fn cluster_view(machine: &Machine) -> Result<ClusterView> {
    let response = machine.control().await?.get_cluster(GetClusterRequest {}).await?;
    Ok(response.cluster.unwrap_or_default())
}

async fn rotate_root(machine: &Machine, request: RotateRootRequest) -> Result<ClusterView> {
    let response = machine.control().await?.rotate_root(request).await?;
    Ok(response.cluster.unwrap_or_default())
}

/// Waits until `count` nodes only trust a new root.
async fn wait_for_new_root(machine: &Machine, old_digest: &str, count: usize) {
    assert_eventually("one new root CA that all nodes trust exclusively", async || {
        let cluster = cluster_view(machine).await?;
        ensure!(cluster.root_rotation.is_none(), "the rotation is in progress");
        ensure!(cluster.trust_root_digest != old_digest, "the previous root CA is still in use");
        let trusts_only_new_root = |view: &&NodeView| {
            let tls = view.node.clone().and_then(|node| node.description?.tls).unwrap_or_default();
            tls.trust_root_digest == cluster.trust_root_digest
                && tls.cert_issuer_public_key == cluster.issuer_public_key
        };
        let trusting = machine.nodes().await?.iter().filter(trusts_only_new_root).count();
        ensure!(trusting == count, "{trusting} of {count} nodes trust the new root CA");
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_root_rotations_interrupt_no_task() {
    let mut cluster = Cluster::new().managers(3).workers(2).timing(TIMING).start().await.unwrap();
    cluster.machines[0].create_service("web", 5).await.unwrap();
    let tasks_before = cluster.wait_for_tasks("web", 5).await.unwrap();
    let with_first_root = cluster_view(&cluster.machines[0]).await.unwrap();
    rotate_root(&cluster.machines[0], RotateRootRequest::default()).await.unwrap();
    wait_for_new_root(&cluster.machines[0], &with_first_root.trust_root_digest, 5).await;
    let with_second_root = cluster_view(&cluster.machines[1]).await.unwrap();
    assert_ne!(with_first_root.worker_token, with_second_root.worker_token);
    let tasks_after = cluster.wait_for_tasks("web", 5).await.unwrap();
    let ids = |tasks: &[Task]| tasks.iter().map(|task| task.id).collect::<BTreeSet<_>>();
    assert_eq!(ids(&tasks_before), ids(&tasks_after));

    // The second rotation skips a node that is down, which then returns with the outdated root.
    cluster.machines[4].stop_daemon().await;
    cluster.ready(4).await.unwrap();
    rotate_root(&cluster.machines[0], RotateRootRequest::default()).await.unwrap();
    // `only_skip` starts no new rotation, but sets whether the present one skips unreachable nodes.
    let skip = RotateRootRequest { only_skip: true, ..RotateRootRequest::default() };
    rotate_root(&cluster.machines[0], skip).await.unwrap();
    wait_for_new_root(&cluster.machines[0], &with_second_root.trust_root_digest, 4).await;
    cluster.machines[4].start_daemon().await.unwrap();
    let rejoined = cluster.ready(5).await;
    let status = cluster.machines[4].local_status().unwrap();
    rejoined.unwrap_or_else(|error| panic!("{error:#}; status: {status:?}"));
    wait_for_new_root(&cluster.machines[0], &with_second_root.trust_root_digest, 5).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_rejoin_after_certificate_expiry() {
    let validity = Duration::from_secs(3);
    let spec = ClusterSpec { node_cert_expiry: validity, ..ClusterSpec::default() };
    let mut cluster = Cluster::new().managers(1).workers(1).spec(spec).start().await.unwrap();
    // The machines that are off: the worker, the manager, then both.
    for down in [vec![1], vec![0], vec![0, 1]] {
        for index in &down {
            cluster.machines[*index].stop_daemon().await;
        }
        // Waiting for certificates to expire is the purpose of this test.
        let margin = Duration::from_secs(2);
        tokio::time::sleep(validity + margin).await;
        for index in &down {
            cluster.machines[*index].start_daemon().await.unwrap();
        }
        cluster.ready(2).await.unwrap();
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_renewal_interrupts_no_write() {
    const MANAGERS: usize = 3;
    const NODES: usize = 5;
    let validity = number_from_env("SWARM_TEST_CERT_LIFE").unwrap_or(VALIDITY_DEFAULT_SECS);
    // Despite its name, the variable counts keys: the first one, and one for each renewal.
    let keys_per_node = number_from_env("SWARM_TEST_RENEWALS").unwrap_or(short_or_long(2, 3));
    let spec =
        ClusterSpec { node_cert_expiry: Duration::from_secs(validity), ..ClusterSpec::default() };
    let builder = Cluster::new().managers(MANAGERS).workers(NODES - MANAGERS);
    let cluster = builder.spec(spec).timing(TIMING).start().await.unwrap();
    // The keys that each node has had, oldest first.
    let mut keys_by_node: BTreeMap<String, Vec<Vec<u8>>> = BTreeMap::new();
    let mut writes = 0;
    // The managers take turns to write a label, until every node has had enough keys.
    while keys_by_node.len() < NODES || keys_by_node.values().any(|keys| keys.len() < keys_per_node)
    {
        let machine = &cluster.machines[writes % MANAGERS];
        let nodes = machine.nodes().await.unwrap();
        for view in &nodes {
            let node = view.node.clone().unwrap();
            let current_key = node.certificate.unwrap_or_default().keys.remove(0);
            let keys = keys_by_node.entry(node.id).or_default();
            if keys.last() != Some(&current_key) {
                keys.push(current_key);
            }
        }
        let mut node = nodes[writes % NODES].node.clone().unwrap();
        node.spec.as_mut().unwrap().labels.insert("writes".to_owned(), writes.to_string());
        let request = UpdateNodeRequest {
            version: node.meta.unwrap_or_default().version,
            id: node.id,
            spec: node.spec,
        };
        let written = machine.control().await.unwrap().update_node(request).await;
        // A renewal between read and write changes the version of the node, which aborts the write.
        // Any other error means that the renewal has interrupted a connection.
        if let Err(status) = written {
            assert_eq!(status.code(), tonic::Code::Aborted, "write {writes}: {status}");
        }
        writes += 1;
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let key_counts: Vec<_> = keys_by_node.values().map(Vec::len).collect();
    println!("{writes} writes, renewals: {key_counts:?}");
    cluster.shutdown().await;
}
