//! Authorization of RPCs by role and by node, on open connections, and through a follower (a
//! manager that is not the leader). The RPCs of the module `echo` respond with the identity of
//! their caller. Most are named after those that they allow. The number in `manager(1)` is an ID.

use std::sync::Arc;
use std::time::Duration;

use tonic::metadata::MetadataValue;
use tonic::{Code, Request};
use transport::Tls;
use transport::authorize::{Authorize, DuplicateRule, FORWARD_KEY};
use transport::tls::{CertificateStatus, Registry, pinned_channel};
use types::NodeId;

use crate::echo::{ANYONE, Echo, LOCAL, MANAGERS, NO_RULE, NODES, RELAY, RULES, call, send};
use crate::fixture::{ANY_PORT, Cluster, TIMEOUT, TestServer, dial, tls};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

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
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::time::timeout(TIMEOUT, closed).await.unwrap();
    // Calls can fail on the closed connection, until the client reconnects and gets the reason.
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
    let follower = TestServer::start_at(cluster.manager(2), ANY_PORT, relaying).await;
    let worker = dial(&tls(cluster.worker(3)), follower.addr).await.unwrap();
    let expected = format!("worker {} via {}", NodeId::from_number(3), NodeId::from_number(2));
    assert_eq!(call(&worker, RELAY).await.unwrap(), expected);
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
    let without_identity = Tls::new(None).unwrap();
    let accept_all: Registry = Arc::new(|_| CertificateStatus::Good);
    let with_duplicate = RULES.iter().chain(&RULES[..1]).copied();
    let error = Authorize::new(with_duplicate, without_identity, accept_all).err();
    assert_eq!(error, Some(DuplicateRule(ANYONE)), "the repeated first rule is named");
}
