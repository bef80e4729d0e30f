//! Certificate renewal and root rotation while servers and channels remain open. Each RPC is named
//! after the callers that it allows, and responds with the role and ID of its caller. The number in
//! `manager(1)` is a node ID.

use transport::tls::{CertificateRejection, DialOptions, ExpectRole, refusal};
use types::NodeId;

use crate::echo::{Echo, MANAGERS, NODES, call};
use crate::fixture::{Cluster, TestServer, combined_roots, dial, tls};
use failure::chain;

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
    let laggard = tls(old.worker(3));
    dial(&client, server.addr).await.unwrap();

    // Server and client trust both root CAs, and still have their old certificates.
    server.tls.swap(old.manager(1).with_roots(combined_roots(&old, &new)).unwrap()).unwrap();
    client.swap(old.worker(2).with_roots(combined_roots(&old, &new)).unwrap()).unwrap();
    let channel = dial(&client, server.addr).await.unwrap();
    call(&channel, NODES).await.unwrap();

    // The server has a new certificate.
    server.tls.swap(new.manager(1).with_roots(combined_roots(&old, &new)).unwrap()).unwrap();
    let channel = dial(&client, server.addr).await.unwrap();
    call(&channel, NODES).await.unwrap();

    // The client has a new certificate too.
    client.swap(new.worker(2).with_roots(combined_roots(&old, &new)).unwrap()).unwrap();
    let channel = dial(&client, server.addr).await.unwrap();
    call(&channel, NODES).await.unwrap();

    // The old root CA is removed. Nodes that did not follow the rotation are rejected in both
    // directions.
    server.tls.swap(new.manager(1)).unwrap();
    client.swap(new.worker(2)).unwrap();
    let channel = dial(&client, server.addr).await.unwrap();
    call(&channel, NODES).await.unwrap();
    let error = dial(&laggard, server.addr).await.unwrap_err();
    assert!(
        matches!(refusal(&error), Some(CertificateRejection::TheirCertificate(_))),
        "{}",
        chain(&error)
    );
    laggard.swap(old.worker(3).with_roots(combined_roots(&old, &new)).unwrap()).unwrap();
    // Now only the server rejects. With TLS 1.3, the alert can arrive as late as the first RPC.
    let refused: Box<dyn std::error::Error> = match dial(&laggard, server.addr).await {
        Err(error) => error.into(),
        Ok(channel) => call(&channel, NODES).await.unwrap_err().into(),
    };
    assert_eq!(
        refusal(&*refused),
        Some(CertificateRejection::OurCertificate),
        "{}",
        chain(&*refused)
    );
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
    let _server = TestServer::start_with(new.manager(1), &addr.to_string(), Echo::default()).await;
    call(&channel, MANAGERS).await.unwrap();
}
