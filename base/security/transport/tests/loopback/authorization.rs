//! Authorization of RPCs by role and by node, on open connections, and through a follower (a
//! manager that is not the leader). Each RPC is named after the callers that it allows, and
//! responds with the identity of its caller. The number in `manager(1)` is a node ID.

use std::sync::Arc;

use tonic::metadata::MetadataValue;
use tonic::{Code, Request};
use transport::Tls;
use transport::authorize::{Authorize, DuplicateRule, FORWARD_KEY};
use transport::tls::{CertificateStatus, pinned_channel};
use types::NodeId;

use crate::echo::{ANYONE, Echo, LOCAL, MANAGERS, NO_RULE, NODES, RELAY, RULES, call, send};
use crate::fixture::{Cluster, TIMEOUT, TestServer, dial, tls};

#[tokio::test]
async fn roles_reach_only_allowed_rpcs() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let worker = dial(&tls(cluster.worker(2)), server.addr).await.unwrap();
    let manager = dial(&tls(cluster.manager(3)), server.addr).await.unwrap();
    for (channel, path, is_allowed) in [
        (&worker, ANYONE, true),
        (&worker, NODES, true),
        (&worker, MANAGERS, false),
        (&worker, LOCAL, false),
        (&worker, NO_RULE, false),
        (&manager, MANAGERS, true),
        (&manager, LOCAL, false),
        (&manager, NO_RULE, false),
    ] {
        let response = call(channel, path).await;
        assert_eq!(response.is_ok(), is_allowed, "{path}: {response:?}");
        if let Err(status) = response {
            assert_eq!(status.code(), Code::PermissionDenied);
            assert!(status.message().contains(path), "{status}");
        }
    }
    let status = call(&worker, MANAGERS).await.unwrap_err();
    assert_eq!(status.message(), "a worker may not call /test.Echo/Managers");
}

#[tokio::test]
async fn removed_node_is_denied_on_open_connection() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let removed = dial(&tls(cluster.worker(2)), server.addr).await.unwrap();
    let remaining = dial(&tls(cluster.worker(3)), server.addr).await.unwrap();
    call(&removed, NODES).await.unwrap();
    server.remove_node(2);
    for path in [NODES, ANYONE] {
        let status = call(&removed, path).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied);
        assert!(status.message().contains("has been removed"), "{status}");
    }
    call(&remaining, NODES).await.unwrap();
}

#[tokio::test]
async fn recheck_closes_connections_of_removed_nodes() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let removed = dial(&tls(cluster.worker(2)), server.addr).await.unwrap();
    let remaining = dial(&tls(cluster.worker(3)), server.addr).await.unwrap();
    call(&removed, NODES).await.unwrap();
    call(&remaining, NODES).await.unwrap();
    assert_eq!(server.connections.count(), 2);
    server.remove_node(2);
    server.connections.recheck();
    let closed = async {
        while server.connections.count() > 1 {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, closed).await.unwrap();
    // The client reconnects automatically, and receives the reason for the denial.
    let refused = async {
        loop {
            let status = call(&removed, NODES).await.unwrap_err();
            if status.code() == Code::PermissionDenied {
                return status;
            }
        }
    };
    let status = tokio::time::timeout(TIMEOUT, refused).await.unwrap();
    assert!(status.message().contains("has been removed"), "{status}");
    call(&remaining, NODES).await.unwrap();
}

#[tokio::test]
async fn follower_forwards_original_caller() {
    let cluster = Cluster::generate();
    let leader = TestServer::start(cluster.manager(1)).await;
    let to_leader = dial(&tls(cluster.manager(2)), leader.addr).await.unwrap();
    // The follower forwards each call of `RELAY` to the leader's RPC `NODES`.
    let relaying = Echo { leader: Some(to_leader), ..Echo::default() };
    let follower = TestServer::start_with(cluster.manager(2), "127.0.0.1:0", relaying).await;
    let worker = dial(&tls(cluster.worker(3)), follower.addr).await.unwrap();
    let node = NodeId::from_number;
    assert_eq!(call(&worker, RELAY).await.unwrap(), format!("worker {} via {}", node(3), node(2)));
    // A caller without a certificate does not inherit the follower's permissions.
    let anonymous = pinned_channel(&follower.addr.to_string(), &cluster.roots()).await.unwrap();
    let status = call(&anonymous, RELAY).await.unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied);
    assert!(status.message().contains("without a certificate"), "{status}");
    // The leader knows about a removal that the follower has not applied yet.
    leader.remove_node(3);
    let status = call(&worker, RELAY).await.unwrap_err();
    assert!(status.message().contains("has been removed"), "{status}");
}

#[tokio::test]
async fn worker_cannot_forge_forwarded_identity() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let forged_request = || {
        let mut request = Request::new(String::new());
        // Claims that the original caller is manager 1, whose certificate never expires.
        let header =
            format!("node/{}/manager/{}/0/{}", cluster.id, NodeId::from_number(1), u64::MAX);
        request.metadata_mut().insert(FORWARD_KEY, MetadataValue::try_from(header).unwrap());
        request
    };
    let worker = dial(&tls(cluster.worker(2)), server.addr).await.unwrap();
    let anonymous = pinned_channel(&server.addr.to_string(), &cluster.roots()).await.unwrap();
    for channel in [worker, anonymous] {
        for path in [MANAGERS, ANYONE] {
            let status = send(channel.clone(), path, forged_request()).await.unwrap_err();
            assert_eq!(status.code(), Code::PermissionDenied);
            assert!(status.message().contains("may not forward"), "{status}");
        }
    }
}

#[test]
fn duplicate_rules_are_rejected() {
    let tls = Tls::new(None).unwrap();
    let with_duplicate = RULES.iter().chain(&RULES[..1]).copied();
    let error = Authorize::new(with_duplicate, tls, Arc::new(|_| CertificateStatus::Good)).err();
    assert_eq!(error, Some(DuplicateRule(ANYONE)), "the repeated first rule is named");
}
