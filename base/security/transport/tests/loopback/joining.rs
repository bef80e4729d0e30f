//! Joining with a token, and attacks on it. A token has a secret and the digest of the root CAs.
//! The RPC `ANYONE` allows all callers. `NODES` allows nodes, and responds with their identity.
//! The number in `manager(1)` is a node ID.

use std::sync::Arc;

use identity::{Identity, JoinToken, NODE_VALIDITY_DEFAULT, PrivateKey, RootBundle, Subject};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use tokio_rustls::TlsAcceptor;
use transport::tls::{bootstrap_channel, pinned_channel};
use types::{NodeId, NodeRole, Timestamp};

use crate::echo::{ANYONE, Echo, NODES, Responder, call, call_with_text};
use crate::fixture::{ANY_PORT, Cluster, TestServer, assert_server_rejected, dial, tls};

const BUNDLE_REQUEST: &str = "bundle";
const JOINED_NODE: u128 = 77;

/// Simulates a manager for joining nodes. `BUNDLE_REQUEST` returns the root CA bundle. A request
/// with a token in its first line and a CSR after it returns a certificate for `JOINED_NODE`.
fn signer(cluster: &Arc<Cluster>, worker_token: JoinToken) -> Echo {
    let cluster = Arc::clone(cluster);
    let responder: Responder = Arc::new(move |text| {
        if text == BUNDLE_REQUEST {
            return Some(String::from_utf8(cluster.roots().pem().to_vec()).unwrap());
        }
        let (token, csr) = text.split_once('\n')?;
        if token.parse() != Ok(worker_token.clone()) {
            return Some("a valid join token is necessary to join".to_owned());
        }
        let node_id = NodeId::from_number(JOINED_NODE);
        let subject = Subject { cluster_id: cluster.id, role: NodeRole::Worker, node_id };
        let now = Timestamp::now();
        Some(cluster.root.issue(csr, &subject, NODE_VALIDITY_DEFAULT, now).unwrap())
    });
    Echo { responder: Some(responder), ..Echo::default() }
}

#[tokio::test]
async fn node_joins_only_with_valid_token() {
    let cluster = Arc::new(Cluster::generate());
    let token = JoinToken::generate(&cluster.roots()).unwrap();
    let service = signer(&cluster, token.clone());
    let server = TestServer::start_at(cluster.manager(1), ANY_PORT, service).await;
    let addr = server.addr.to_string();

    let received_token: JoinToken = token.reveal().parse().unwrap();
    // The node fetches the root CA, verifies it with the token, and only then sends the secret.
    let unverified = bootstrap_channel(&addr).await.unwrap();
    let bundle = call_with_text(&unverified, ANYONE, BUNDLE_REQUEST).await.unwrap();
    assert!(received_token.matches_bundle(bundle.as_bytes()));
    let roots = RootBundle::from_pem(bundle).unwrap();
    // A pinned channel trusts only these root CAs, and presents no certificate.
    let pinned = pinned_channel(&addr, &roots).await.unwrap();
    let key = PrivateKey::generate().unwrap();
    let csr = key.csr_pem().unwrap();
    let request = format!("{}\n{csr}", *received_token.reveal());
    let issued = call_with_text(&pinned, ANYONE, &request).await.unwrap();
    let identity = Identity::new(key, &issued, roots.clone()).unwrap();
    assert_eq!(identity.role(), NodeRole::Worker);
    let channel = dial(&tls(identity), server.addr).await.unwrap();
    let expected = format!("worker {}", NodeId::from_number(JOINED_NODE));
    assert_eq!(call(&channel, NODES).await.unwrap(), expected);

    // Valid root CA, invalid secret.
    let wrong_token = JoinToken::generate(&roots).unwrap();
    let request = format!("{}\n{csr}", *wrong_token.reveal());
    let response = call_with_text(&pinned, ANYONE, &request).await.unwrap();
    assert!(response.contains("valid join token"), "{response}");
}

#[tokio::test]
async fn impostor_is_detected_before_secret_is_sent() {
    let ours = Arc::new(Cluster::generate());
    let theirs = Arc::new(Cluster::generate());
    let token = JoinToken::generate(&ours.roots()).unwrap();
    let service = signer(&theirs, JoinToken::generate(&theirs.roots()).unwrap());
    let impostor = TestServer::start_at(theirs.manager(1), ANY_PORT, service).await;
    let addr = impostor.addr.to_string();
    let unverified = bootstrap_channel(&addr).await.unwrap();
    let bundle = call_with_text(&unverified, ANYONE, BUNDLE_REQUEST).await.unwrap();
    assert!(!token.matches_bundle(bundle.as_bytes()));

    // Sending the real bundle would not help the impostor: it has no certificate of that root CA.
    assert_server_rejected(&pinned_channel(&addr, &ours.roots()).await.unwrap_err());
}

/// Presents the certificate of a real manager, but does not have its key.
fn acceptor_with_stolen_certificate() -> TlsAcceptor {
    let certs = Cluster::generate().manager(1).chain().to_vec();
    let key_pem = PrivateKey::generate().unwrap().to_pem();
    let own_key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).unwrap();
    let signing_key = rustls::crypto::ring::sign::any_ecdsa_type(&own_key).unwrap();
    let stolen = rustls::sign::CertifiedKey::new(certs, signing_key);
    let provider = identity::crypto_provider();
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(stolen)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    TlsAcceptor::from(Arc::new(config))
}

#[tokio::test]
async fn bootstrap_channel_verifies_key_ownership() {
    let acceptor = acceptor_with_stolen_certificate();
    let listener = tokio::net::TcpListener::bind(ANY_PORT).await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    // The set owns the task of the server until the test ends.
    let mut serving = tokio::task::JoinSet::new();
    serving.spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        acceptor.accept(stream).await.map(drop)
    });
    assert_server_rejected(&bootstrap_channel(&addr).await.unwrap_err());
}
