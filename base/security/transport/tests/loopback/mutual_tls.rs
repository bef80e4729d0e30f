//! Mutual authentication, and handshakes with old, silent or invalid clients. The RPCs of `echo`
//! are named after the callers that they allow, and respond with the identity of their caller.
//! Generated clusters differ only in their root CAs. The number in `manager(1)` is a node ID.

use std::process::{Command, Stdio};
use std::sync::Arc;

use failure::chain;
use futures::StreamExt as _;
use identity::{NodeIdentity, PeerCertificate};
use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tonic::Code;
use transport::Tls;
use transport::tls::{
    CertificateStatus, Connections, DialOptions, Error, ExpectRole, HANDSHAKE_TIMEOUT,
    HANDSHAKES_MAX, bootstrap_channel, pinned_channel,
};
use types::{NodeId, NodeRole};

use crate::echo::{ANYONE, MANAGERS, NODES, call};
use crate::fixture::{
    ANY_PORT, Cluster, TIMEOUT, TestServer, accept_policy, assert_client_rejected,
    assert_server_rejected, combined_roots, dial, tls,
};

/// The DNS name that only certificates of managers contain.
const MANAGER_NAME: &str = "swarm-manager";

// A TLS record starts with its type, in a header of 5 bytes.
const RECORD_HEADER_BYTES: usize = 5;
const ALERT_RECORD_TYPE: u8 = 21;
/// The alert with the level `fatal` and the description `protocol_version`.
const WRONG_VERSION_ALERT: [u8; 2] = [2, 70];

#[tokio::test]
async fn handler_receives_caller_identity() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    for (identity, expected) in [(cluster.worker(2), "worker"), (cluster.manager(3), "manager")] {
        let node_id = identity.node_id();
        let channel = dial(&tls(identity), server.addr).await.unwrap();
        assert_eq!(call(&channel, NODES).await.unwrap(), format!("{expected} {node_id}"));
    }
}

#[tokio::test]
async fn anonymous_callers_reach_only_public_rpcs() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    // A pinned channel presents no certificate.
    let channel = pinned_channel(&server.addr.to_string(), &cluster.roots()).await.unwrap();
    assert_eq!(call(&channel, ANYONE).await.unwrap(), "anonymous");
    for path in [NODES, MANAGERS] {
        let status = call(&channel, path).await.unwrap_err();
        assert_eq!(status.code(), Code::PermissionDenied, "{status}");
    }
}

#[tokio::test]
async fn server_with_untrusted_root_is_rejected() {
    let ours = Cluster::generate();
    let theirs = Cluster::generate();
    let server = TestServer::start(theirs.manager(1)).await;
    let error = dial(&tls(ours.worker(2)), server.addr).await.unwrap_err();
    assert_server_rejected(&error);
    let error = pinned_channel(&server.addr.to_string(), &ours.roots()).await.unwrap_err();
    assert_server_rejected(&error);
}

#[tokio::test]
async fn client_with_untrusted_root_is_rejected() {
    let ours = Cluster::generate();
    let theirs = Cluster::generate();
    let server = TestServer::start(ours.manager(1)).await;
    // The client trusts the server, so that only the server has a reason to reject the connection.
    let identity = theirs.manager(2).with_roots(combined_roots(&ours, &theirs)).unwrap();
    assert_client_rejected(&tls(identity), server.addr).await;
}

#[tokio::test]
async fn expired_certificates_are_rejected() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    for role in [NodeRole::Worker, NodeRole::Manager] {
        assert_client_rejected(&tls(cluster.expired(role, 2)), server.addr).await;
    }
    let expired_server = TestServer::start(cluster.expired(NodeRole::Manager, 1)).await;
    let error = dial(&tls(cluster.worker(2)), expired_server.addr).await.unwrap_err();
    assert_server_rejected(&error);
    assert!(chain(&error).to_lowercase().contains("expired"), "{}", chain(&error));
}

#[tokio::test]
async fn worker_cannot_impersonate_manager() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.worker(1)).await;
    let error = dial(&tls(cluster.worker(2)), server.addr).await.unwrap_err();
    assert_server_rejected(&error);
    assert!(chain(&error).contains(MANAGER_NAME), "{}", chain(&error));
    let pinned = pinned_channel(&server.addr.to_string(), &cluster.roots()).await;
    assert_server_rejected(&pinned.unwrap_err());
}

#[tokio::test]
async fn certificate_for_another_cluster_is_rejected() {
    let ours = Cluster::generate();
    let same_root = Cluster { id: types::ClusterId::from_number(2), root: copy_root_ca(&ours) };
    let server = TestServer::start(ours.manager(1)).await;
    let error = dial(&tls(same_root.manager(2)), server.addr).await.unwrap_err();
    assert!(chain(&error).contains("not the expected manager"), "{}", chain(&error));
    // A client that does not check the cluster is denied by the server.
    let channel = lenient_channel(&same_root, &server).await;
    let status = call(&channel, ANYONE).await.unwrap_err();
    assert_eq!(status.code(), Code::PermissionDenied);
    assert!(status.message().contains("another cluster"), "{status}");
}

fn copy_root_ca(cluster: &Cluster) -> identity::RootCa {
    let roots = cluster.roots();
    let pem = std::str::from_utf8(roots.pem()).unwrap();
    identity::RootCa::from_pem(pem, &cluster.root.key_pem()).unwrap()
}

/// Presents a certificate, but does not check the cluster ID of the peer.
async fn lenient_channel(cluster: &Cluster, server: &TestServer) -> tonic::transport::Channel {
    let identity = cluster.manager(2);
    let provider = identity::crypto_provider();
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(identity.roots().cert_store().unwrap())
        .with_client_auth_cert(identity.chain().to_vec(), identity.key().to_rustls())
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let addr = server.addr;
    let connect = tower::service_fn(move |_| {
        let connector = connector.clone();
        async move {
            let stream = TcpStream::connect(addr).await?;
            let name = ServerName::try_from(MANAGER_NAME).unwrap();
            let stream = connector.connect(name, stream).await?;
            // The server takes the client's first key, and does not ask for a more expensive one.
            let (_, session) = stream.get_ref();
            assert_eq!(session.handshake_kind(), Some(rustls::HandshakeKind::Full));
            let group = session.negotiated_key_exchange_group().unwrap();
            assert_eq!(group.name(), rustls::NamedGroup::X25519);
            std::io::Result::Ok(hyper_util::rt::TokioIo::new(stream))
        }
    });
    tonic::transport::Endpoint::from_static("http://server")
        .connect_with_connector(connect)
        .await
        .unwrap()
}

#[tokio::test]
async fn manager_cannot_impersonate_another_manager() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let client = tls(cluster.manager(2));
    let addr = server.addr.to_string();
    let options = DialOptions::default();
    let actual_node = ExpectRole::ManagerNode(NodeId::from_number(1));
    client.connect(&addr, actual_node, &options).await.unwrap();
    let other_node = ExpectRole::ManagerNode(NodeId::from_number(7));
    let error = client.connect(&addr, other_node, &options).await.unwrap_err();
    assert!(chain(&error).contains("not the expected manager"), "{}", chain(&error));
}

#[tokio::test]
async fn connections_require_an_identity() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let without_identity = Tls::new(None).unwrap();
    assert!(matches!(dial(&without_identity, server.addr).await, Err(Error::NoIdentity)));
    // A server without an identity rejects all connections until `swap` gives it one again.
    server.tls.clear();
    let error = dial(&tls(cluster.worker(2)), server.addr).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{}", chain(&error));
    server.tls.swap(cluster.manager(1)).unwrap();
    dial(&tls(cluster.worker(2)), server.addr).await.unwrap();
}

#[tokio::test]
async fn invalid_addresses_are_rejected() {
    let cluster = Cluster::generate();
    let client = tls(cluster.worker(1));
    for addr in ["", "a b", "http://x:1", ":", "10.0.0.1:99999"] {
        let channel = client.connect(addr, ExpectRole::Manager, &DialOptions::default()).await;
        assert!(channel.is_err(), "{addr:?}");
        assert!(bootstrap_channel(addr).await.is_err(), "{addr:?}");
    }
}

/// A manually encoded `ClientHello` that offers only TLS 1.2.
fn client_hello_tls12() -> Vec<u8> {
    let mut body = vec![3, 3]; // TLS 1.2
    body.extend([7; 32]); // random
    body.push(0); // no session
    body.extend([0, 4, 0xc0, 0x2b, 0xc0, 0x2f]); // ECDHE with AES-128-GCM
    body.extend([1, 0]); // no compression
    let extensions: &[u8] = &[
        0, 10, 0, 4, 0, 2, 0, 23, // groups: P-256
        0, 11, 0, 2, 1, 0, // point format: uncompressed
        0, 13, 0, 4, 0, 2, 4, 3, // signatures: ECDSA P-256 SHA-256
    ];
    body.extend(u16::try_from(extensions.len()).unwrap().to_be_bytes());
    body.extend(extensions);
    let len = u16::try_from(body.len()).unwrap();
    let mut record = vec![22, 3, 1]; // handshake record, and its legacy version
    record.extend((len + 4).to_be_bytes()); // includes the handshake header
    record.extend([1, 0]); // ClientHello, and the high byte of its length
    record.extend(len.to_be_bytes());
    record.extend(body);
    record
}

#[tokio::test]
async fn tls_1_2_is_rejected_with_alert() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let mut stream = TcpStream::connect(server.addr).await.unwrap();
    stream.write_all(&client_hello_tls12()).await.unwrap();
    let mut reply = Vec::new();
    tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut reply)).await.unwrap().unwrap();
    assert_eq!(reply[0], ALERT_RECORD_TYPE, "{reply:?}");
    assert_eq!(reply[RECORD_HEADER_BYTES..], WRONG_VERSION_ALERT, "{reply:?}");
}

#[tokio::test]
async fn rejected_client_receives_alert_while_sending() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let mut stream = TcpStream::connect(server.addr).await.unwrap();
    // More than the server reads before it rejects the client. Closing immediately would reset the
    // connection.
    let oversized = [client_hello_tls12(), vec![0; 100_000]].concat();
    stream.write_all(&oversized).await.unwrap();
    stream.shutdown().await.unwrap();
    let mut reply = Vec::new();
    let read = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut reply)).await;
    read.unwrap().expect("the connection is closed without a reset");
    assert_eq!(reply[RECORD_HEADER_BYTES..], WRONG_VERSION_ALERT, "{reply:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn openssl_connects_only_with_tls_1_3() {
    if Command::new("openssl").arg("version").output().is_err() {
        test_machine::missing("openssl is not installed");
        return;
    }
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let dir = tempfile::tempdir().unwrap();
    let roots = dir.path().join("roots.pem");
    std::fs::write(&roots, cluster.roots().pem()).unwrap();
    let connect = |version: &'static str| {
        let addr = server.addr.to_string();
        let roots = roots.clone();
        tokio::task::spawn_blocking(move || {
            let output = Command::new("openssl")
                .args(["s_client", version, "-alpn", "h2", "-verify_return_error"])
                .args(["-verify_hostname", MANAGER_NAME, "-connect", &addr, "-CAfile"])
                .arg(roots)
                .stdin(Stdio::null())
                .output()
                .unwrap();
            let text = [output.stdout, output.stderr].concat();
            (output.status.success(), String::from_utf8_lossy(&text).into_owned())
        })
    };
    let (succeeded, text) = connect("-tls1_3").await.unwrap();
    assert!(succeeded && text.contains("Verify return code: 0 (ok)"), "{text}");
    let (succeeded, text) = connect("-tls1_2").await.unwrap();
    assert!(!succeeded && text.contains("protocol version"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn silent_connections_do_not_block_others() {
    // The paused clock stands still while a blocking task runs, so no handshake times out.
    let (_running, ended) = std::sync::mpsc::sync_channel::<()>(0);
    let stopped_clock = tokio::task::spawn_blocking(move || ended.recv_timeout(TIMEOUT));
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    let mut silent = Vec::new();
    let beyond_limit = HANDSHAKES_MAX + 50;
    for _ in 0..beyond_limit {
        silent.push(TcpStream::connect(server.addr).await.unwrap());
        // The rate of handshakes is limited. All steps together stay below the timeout.
        tokio::time::advance(HANDSHAKE_TIMEOUT / 2 / u32::try_from(beyond_limit).unwrap()).await;
    }
    let channel = dial(&tls(cluster.worker(2)), server.addr).await.unwrap();
    call(&channel, NODES).await.unwrap();
    // More connections than allowed were opened, so the oldest must already be closed.
    let read = silent[0].read(&mut [0]).await;
    assert!(matches!(read, Ok(0) | Err(_)), "the oldest is closed or reset");
    assert!(!stopped_clock.is_finished(), "the test has waited for a timeout");
}

#[tokio::test(start_paused = true)]
async fn handshake_times_out() {
    let listener = TcpListener::bind(ANY_PORT).await.unwrap();
    let addr = listener.local_addr().unwrap();
    let stop = CancellationToken::new();
    let incoming = transport::tls::incoming(
        listener,
        tls(Cluster::generate().manager(1)),
        accept_policy(Connections::new(Arc::new(|_| CertificateStatus::Good))),
        stop.clone(),
    );
    let mut incoming = std::pin::pin!(incoming);
    let mut silent = TcpStream::connect(addr).await.unwrap();
    let started = tokio::time::Instant::now();
    let mut byte = [0];
    tokio::select! {
        _ = incoming.next() => panic!("a silent connection was accepted"),
        read = silent.read(&mut byte) => assert_eq!(read.unwrap(), 0),
    }
    assert_eq!(started.elapsed().as_secs(), HANDSHAKE_TIMEOUT.as_secs());
    stop.cancel();
    assert!(incoming.next().await.is_none());
}

#[tokio::test]
async fn garbage_does_not_affect_server() {
    let cluster = Cluster::generate();
    let server = TestServer::start(cluster.manager(1)).await;
    // HTTP, zeros, the header of an oversized TLS record, and a truncated header.
    for garbage in [&b"GET / HTTP/1.1\r\n\r\n"[..], &[0; 1000], &[22, 3, 1, 0xff, 0xff], b"\x16"] {
        let mut stream = TcpStream::connect(server.addr).await.unwrap();
        stream.write_all(garbage).await.unwrap();
        stream.shutdown().await.unwrap();
        let mut reply = Vec::new();
        // A reset is as acceptable as an alert.
        let _ = tokio::time::timeout(TIMEOUT, stream.read_to_end(&mut reply)).await.unwrap();
    }
    let channel = dial(&tls(cluster.worker(2)), server.addr).await.unwrap();
    call(&channel, NODES).await.unwrap();
}

#[tokio::test]
async fn connection_provides_peer_identity() {
    let cluster = Cluster::generate();
    let listener = TcpListener::bind(ANY_PORT).await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let connections = Connections::new(Arc::new(|_| CertificateStatus::Good));
    let server = transport::tls::incoming(
        listener,
        tls(cluster.manager(1)),
        accept_policy(connections),
        CancellationToken::new(),
    );
    let mut server = std::pin::pin!(server);
    let identity = cluster.worker(2);
    let expected: NodeIdentity = identity.peer();
    let client = tls(identity);
    let options = DialOptions::default();
    let connecting = client.connect(&addr, ExpectRole::Manager, &options);
    let (channel, accepted) = tokio::join!(connecting, server.next());
    let _open_channel = channel.unwrap();
    let connection = accepted.unwrap().unwrap();
    assert_eq!(connection.info().peer, Some(PeerCertificate::Node(expected)));
    assert!(connection.info().remote_addr.ip().is_loopback());
}
