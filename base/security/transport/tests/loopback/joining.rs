//! Joining with a token, and attacks on it. A token has a secret and the digest of the root CAs.
//! The number in `manager(1)` is a node ID.

use std::sync::Arc;

use identity::{Identity, JoinToken, NODE_VALIDITY_DEFAULT, PrivateKey, RootBundle, Subject};
use transport::tls::{CertificateRejection, bootstrap_channel, pinned_channel, refusal};
use types::{NodeId, NodeRole, Timestamp};

use crate::echo::{ANYONE, Echo, NODES, Responder, call, call_with_text};
use crate::fixture::{Cluster, TestServer, dial, tls};
use failure::chain;

/// Simulates a manager for joining nodes. The request `bundle` returns the root CA bundle. A
/// request with a token in its first line and a CSR after it returns a certificate for worker 77.
fn signer(cluster: &Arc<Cluster>, worker_token: JoinToken) -> Echo {
    let cluster = Arc::clone(cluster);
    let responder: Responder = Arc::new(move |text| {
        if text == "bundle" {
            return Some(String::from_utf8(cluster.roots().pem().to_vec()).unwrap());
        }
        let (token, csr) = text.split_once('\n')?;
        if token.parse() != Ok(worker_token.clone()) {
            return Some("a valid join token is necessary to join".to_owned());
        }
        let node_id = NodeId::from_number(77);
        let subject = Subject { cluster_id: cluster.id, role: NodeRole::Worker, node_id };
        let now = Timestamp::now();
        Some(cluster.root.issue(csr, &subject, NODE_VALIDITY_DEFAULT, now).unwrap())
    });
    Echo { responder: Some(responder), leader: None }
}

#[tokio::test]
async fn node_joins_with_token() {
    let cluster = Arc::new(Cluster::generate());
    let token = JoinToken::generate(&cluster.roots()).unwrap();
    let service = signer(&cluster, token.clone());
    let server = TestServer::start_with(cluster.manager(1), "127.0.0.1:0", service).await;
    let addr = server.addr.to_string();

    // The node fetches the root CA, verifies it with the token, and only then sends the secret.
    // It has received the token as text.
    let token: JoinToken = token.reveal().parse().unwrap();
    let unverified = bootstrap_channel(&addr).await.unwrap();
    let bundle = call_with_text(&unverified, ANYONE, "bundle").await.unwrap();
    assert!(token.matches_bundle(bundle.as_bytes()));
    let roots = RootBundle::from_pem(bundle).unwrap();
    // A pinned channel trusts only these root CAs, and presents no certificate.
    let pinned = pinned_channel(&addr, &roots).await.unwrap();
    let key = PrivateKey::generate().unwrap();
    let csr = key.csr_pem().unwrap();
    let request = format!("{}\n{csr}", *token.reveal());
    let issued = call_with_text(&pinned, ANYONE, &request).await.unwrap();
    let identity = Identity::new(key, &issued, roots.clone()).unwrap();
    assert_eq!(identity.role(), NodeRole::Worker);
    let channel = dial(&tls(identity), server.addr).await.unwrap();
    let expected = format!("worker {}", NodeId::from_number(77));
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
    let impostor = TestServer::start_with(theirs.manager(1), "127.0.0.1:0", service).await;
    let addr = impostor.addr.to_string();
    let bundle =
        call_with_text(&bootstrap_channel(&addr).await.unwrap(), ANYONE, "bundle").await.unwrap();
    assert!(!token.matches_bundle(bundle.as_bytes()));

    // Sending the real bundle would not help the impostor: it has no certificate of that root CA.
    let error = pinned_channel(&addr, &ours.roots()).await.unwrap_err();
    assert!(
        matches!(refusal(&error), Some(CertificateRejection::TheirCertificate(_))),
        "{}",
        chain(&error)
    );
}

#[tokio::test]
async fn bootstrap_channel_verifies_key_ownership() {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject as _;
    // The server presents the certificate of a real manager, but does not have its key.
    let cluster = Cluster::generate();
    let certs: Vec<_> = CertificateDer::pem_slice_iter(cluster.manager(1).chain_pem().as_bytes())
        .map(Result::unwrap)
        .collect();
    let own_key = PrivateKey::generate().unwrap().to_pem();
    let own_key = rustls::pki_types::PrivateKeyDer::from_pem_slice(own_key.as_bytes()).unwrap();
    let signing_key = rustls::crypto::ring::sign::any_ecdsa_type(&own_key).unwrap();
    let stolen = rustls::sign::CertifiedKey::new(certs, signing_key);
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(stolen)));
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let mut serving = tokio::task::JoinSet::new();
    serving.spawn(async move {
        let (stream, _) = listener.accept().await.unwrap();
        acceptor.accept(stream).await.map(drop)
    });
    let error = bootstrap_channel(&addr).await.unwrap_err();
    assert!(
        matches!(refusal(&error), Some(CertificateRejection::TheirCertificate(_))),
        "{}",
        chain(&error)
    );
}
