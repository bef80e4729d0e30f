//! Certificates in a whole cluster: renewal, expiry while a node is off, and root rotation.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::ensure;
use control::{GetClusterRequest, RotateRootRequest, UpdateNodeRequest};
use proto::control;
use swarm_tests::cluster::{Cluster, Machine, eventually};
use swarmd::RaftTiming;
use test_machine::{number_from_env, short_or_long};
use types::ClusterSpec;

/// Validity of certificates in the renewal test in seconds; override with `SWARM_TEST_CERT_LIFE`. A
/// busy machine needs a second or more for a renewal.
const LIFE_DEFAULT_S: u64 = 8;

/// Keeps the leader on a busy machine, because a write fails during an election.
const TIMING: RaftTiming =
    RaftTiming { heartbeat_ms: 200, election_min_ms: 5_000, election_max_ms: 6_000 };

async fn view(machine: &Machine) -> anyhow::Result<control::ClusterView> {
    let response = machine.control().await?.get_cluster(GetClusterRequest {}).await?;
    Ok(response.cluster.unwrap_or_default())
}

async fn rotate(
    machine: &Machine,
    request: RotateRootRequest,
) -> anyhow::Result<control::ClusterView> {
    let response = machine.control().await?.rotate_root(request).await?;
    Ok(response.cluster.unwrap_or_default())
}

/// Waits until `count` nodes only trust a new root.
async fn rotated(machine: &Machine, previous: &str, count: usize) {
    eventually("one new root CA that all nodes trust exclusively", async || {
        let cluster = view(machine).await?;
        ensure!(cluster.root_rotation.is_none(), "the rotation is in progress");
        ensure!(cluster.trust_root_digest != previous, "the previous root CA is still in use");
        let trusting = machine
            .nodes()
            .await?
            .into_iter()
            .filter(|node| {
                let description = node.node.clone().unwrap_or_default().description;
                let tls = description.and_then(|description| description.tls).unwrap_or_default();
                tls.trust_root_digest == cluster.trust_root_digest
                    && tls.cert_issuer_public_key == cluster.issuer_public_key
            })
            .count();
        ensure!(trusting == count, "{trusting} of {count} nodes trust the new root CA");
        Ok(())
    })
    .await
    .unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_root_rotations_interrupt_no_task() {
    let mut cluster = Cluster::new().managers(3).workers(2).timing(TIMING).start().await.unwrap();
    cluster.machines[0].create_service("web", 5).await.unwrap();
    let before = cluster.running("web", 5).await.unwrap();
    let first = view(&cluster.machines[0]).await.unwrap();
    rotate(&cluster.machines[0], RotateRootRequest::default()).await.unwrap();
    rotated(&cluster.machines[0], &first.trust_root_digest, 5).await;
    let second = view(&cluster.machines[1]).await.unwrap();
    assert_ne!(first.worker_token, second.worker_token);
    let mut after = cluster.running("web", 5).await.unwrap();
    let mut before: Vec<_> = before.into_iter().map(|task| task.id).collect();
    before.sort_unstable();
    after.sort_unstable_by_key(|task| task.id);
    assert_eq!(before, after.iter().map(|task| task.id).collect::<Vec<_>>());

    // One node is down and skipped. It returns with a root that no longer exists.
    cluster.machines[4].power_off().await;
    cluster.ready(4).await.unwrap();
    rotate(&cluster.machines[0], RotateRootRequest::default()).await.unwrap();
    let skip = RotateRootRequest { only_skip: true, ..RotateRootRequest::default() };
    rotate(&cluster.machines[0], skip).await.unwrap();
    rotated(&cluster.machines[0], &second.trust_root_digest, 4).await;
    cluster.machines[4].power_on().await.unwrap();
    let back = cluster.ready(5).await;
    let view = cluster.machines[4].daemon.as_ref().unwrap().view();
    back.unwrap_or_else(|error| panic!("{error:#}; status: {:?}", *view.borrow()));
    rotated(&cluster.machines[0], &second.trust_root_digest, 5).await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_rejoin_after_certificate_expiry() {
    let life = Duration::from_secs(3);
    let spec = ClusterSpec { node_cert_expiry: life, ..ClusterSpec::default() };
    let mut cluster = Cluster::new().managers(1).workers(1).spec(spec).start().await.unwrap();
    for down in [vec![1], vec![0], vec![0, 1]] {
        for index in &down {
            cluster.machines[*index].power_off().await;
        }
        // Waiting for certificates to expire is the purpose of this test.
        tokio::time::sleep(life + Duration::from_secs(2)).await;
        for index in &down {
            cluster.machines[*index].power_on().await.unwrap();
        }
        cluster.ready(2).await.unwrap();
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_renewal_interrupts_no_write() {
    let life = number_from_env("SWARM_TEST_CERT_LIFE").unwrap_or(LIFE_DEFAULT_S);
    let wanted = number_from_env("SWARM_TEST_RENEWALS").unwrap_or(short_or_long(2, 3));
    let spec =
        ClusterSpec { node_cert_expiry: Duration::from_secs(life), ..ClusterSpec::default() };
    let cluster =
        Cluster::new().managers(3).workers(2).spec(spec).timing(TIMING).start().await.unwrap();
    let mut renewals: BTreeMap<String, (Vec<u8>, usize)> = BTreeMap::new();
    let mut writes = 0;
    // Every write must succeed, on the leader and on followers.
    while renewals.len() < 5 || renewals.values().any(|(_, count)| *count < wanted) {
        let machine = &cluster.machines[writes % 3];
        let nodes = machine.nodes().await.unwrap();
        for view in &nodes {
            let node = view.node.clone().unwrap();
            let key = node.certificate.unwrap_or_default().keys.remove(0);
            let (last, count) = renewals.entry(node.id).or_default();
            if *last != key {
                *last = key;
                *count += 1;
            }
        }
        let mut node = nodes[writes % 5].node.clone().unwrap();
        let spec = node.spec.as_mut().unwrap();
        spec.labels.insert("writes".to_owned(), writes.to_string());
        let request = UpdateNodeRequest {
            version: node.meta.unwrap_or_default().version,
            id: node.id,
            spec: node.spec,
        };
        let written = machine.control().await.unwrap().update_node(request).await;
        // The certificate may be renewed between read and write, which is a valid response and not
        // a connection error.
        if let Err(status) = written {
            assert_eq!(status.code(), tonic::Code::Aborted, "write {writes}: {status}");
        }
        writes += 1;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    println!(
        "{writes} writes, renewals: {:?}",
        renewals.values().map(|(_, count)| count).collect::<Vec<_>>()
    );
    cluster.shutdown().await;
}
