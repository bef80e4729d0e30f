//! Certificate renewal and root rotation while servers and channels remain open. The test RPCs
//! `NODES` and `MANAGERS` allow these callers, and respond with the role and ID of the caller. The
//! number in `manager(1)` is a node ID.

use failure::chain;
use identity::Identity;
use transport::Tls;
use transport::tls::{DialOptions, ExpectRole};
use types::NodeId;

use crate::echo::{Echo, MANAGERS, NODES, call};
use crate::fixture::{
    Cluster, TestServer, assert_client_rejected, assert_server_rejected, combined_roots, dial, tls,
};

async fn assert_can_call(client: &Tls, server: &TestServer) {
    let channel = dial(client, server.addr).await.unwrap();
    call(&channel, NODES).await.unwrap();
}

#[tokio::test]
async fn new_connections_use_new_certificate() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let client = tls(cluster.worker(5));
    let addr = server.addr.to_string();
    let options = DialOptions::default();
    let expecting = |number| ExpectRole::ManagerNode(NodeId::from_number(number));

    let old_channel = client.connect(&addr, expecting(1), &options).await.unwrap();
    server.tls.swap(cluster.manager(2)).unwrap();
    client.connect(&addr, expecting(2), &options).await.unwrap();
    let error = client.connect(&addr, expecting(1), &options).await.unwrap_err();
    assert!(chain(&error).contains("not the expected manager"), "{}", chain(&error));
    // The existing connection continues.
    assert!(call(&old_channel, NODES).await.unwrap().starts_with("worker"));

    // The same applies to the client: a promoted worker becomes a manager with its next connection,
    // not earlier.
    client.swap(cluster.manager(5)).unwrap();
    call(&old_channel, MANAGERS).await.unwrap_err();
    let new_channel = client.connect(&addr, expecting(2), &options).await.unwrap();
    call(&new_channel, MANAGERS).await.unwrap();
}

#[tokio::test]
async fn root_rotation_needs_no_restart() {
    // The same cluster with its old and its new root CA.
    let old = Cluster::generate();
    let new = Cluster::generate();
    let server = TestServer::start(old.manager(1)).await;
    let client = tls(old.worker(2));
    // This node misses the rotation.
    let laggard = tls(old.worker(3));
    let trusting_both = |node: Identity| node.with_roots(combined_roots(&old, &new)).unwrap();
    dial(&client, server.addr).await.unwrap();

    // Server and client trust both root CAs, and still have their old certificates.
    server.tls.swap(trusting_both(old.manager(1))).unwrap();
    client.swap(trusting_both(old.worker(2))).unwrap();
    assert_can_call(&client, &server).await;

    // The server has a new certificate.
    server.tls.swap(trusting_both(new.manager(1))).unwrap();
    assert_can_call(&client, &server).await;

    // The client has a new certificate too.
    client.swap(trusting_both(new.worker(2))).unwrap();
    assert_can_call(&client, &server).await;

    // The old root CA is removed.
    server.tls.swap(new.manager(1)).unwrap();
    client.swap(new.worker(2)).unwrap();
    assert_can_call(&client, &server).await;

    // The laggard rejects the server. Once it trusts both root CAs, the server rejects the laggard.
    assert_server_rejected(&dial(&laggard, server.addr).await.unwrap_err());
    laggard.swap(trusting_both(old.worker(3))).unwrap();
    assert_client_rejected(&laggard, server.addr).await;
}

#[tokio::test]
async fn channel_reconnects_with_current_identity() {
    let old = Cluster::generate();
    let new = Cluster::generate();
    let server = TestServer::start(old.manager(1)).await;
    let addr = server.addr;
    let client = tls(old.worker(2));
    let options = DialOptions::default();
    let channel = client.channel(&addr.to_string(), ExpectRole::Manager, &options).unwrap();
    call(&channel, NODES).await.unwrap();
    server.stop().await;
    call(&channel, NODES).await.unwrap_err();

    // The server returns at the same address with a new root CA, and the client is now a manager.
    client.swap(new.manager(2)).unwrap();
    let _server = TestServer::start_at(new.manager(1), &addr.to_string(), Echo::default()).await;
    call(&channel, MANAGERS).await.unwrap();
}
