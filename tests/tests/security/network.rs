//! A malicious network: other roots, invalid tokens, older protocols, plaintext.

use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use identity::{Identity, JoinToken, PrivateKey, RootCa, Subject};
use proto::control::{CreateJoinTokenRequest, RemoveJoinTokenRequest, RotateJoinTokenRequest};
use proto::objects;
use swarm_tests::cluster::{Cluster, Machine, assert_eventually};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic::Code;
use transport::Tls;
use transport::tls::{CertificateRejection, DialOptions, ExpectRole, refusal};
use types::{ClusterId, NodeId, NodeRole, Timestamp};

use crate::security::caller::{EMPTY_MESSAGE, call, fetch_roots, try_join};

const TLS_ALERT_RECORD: u8 = 21;

/// A key and a manager certificate with the IDs of a real node, signed by `root`.
fn forge_manager(cluster_id: ClusterId, node_id: NodeId, root: &RootCa) -> (PrivateKey, String) {
    let key = PrivateKey::generate().unwrap();
    let subject = Subject { cluster_id, role: NodeRole::Manager, node_id };
    let day = Duration::from_secs(86_400);
    let csr = key.csr_pem().unwrap();
    let chain = root.issue(&csr, &subject, day, Timestamp::now()).unwrap();
    (key, chain)
}

fn cluster_and_node_id(machine: &Machine) -> (ClusterId, NodeId) {
    let view = machine.daemon().unwrap().view();
    let member = view.borrow().member.clone().unwrap();
    (member.cluster_id, member.node_id)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn certificate_of_another_root_is_rejected() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    let (cluster_id, node_id) = cluster_and_node_id(machine);
    let root = RootCa::generate(Timestamp::now()).unwrap();
    let (key, chain) = forge_manager(cluster_id, node_id, &root);
    // The client trusts the real root, so only the manager can reject it. It also trusts the forged
    // root, because an identity must be valid under its own roots.
    let pem = [fetch_roots(machine).await.pem(), root.bundle().pem()].concat();
    let both_roots = identity::RootBundle::from_pem(pem).unwrap();
    let tls = Tls::new(Some(Identity::new(key, &chain, both_roots).unwrap())).unwrap();
    let addr = machine.advertise_addr().unwrap();
    // `refusal` finds the rejection of a certificate among the causes of an error.
    let rejection = match tls.connect(&addr, ExpectRole::Manager, &DialOptions::default()).await {
        Err(error) => refusal(&error),
        Ok(channel) => {
            let path = "/swarm.ca.v1.Ca/GetRootCertificate";
            let response = call(&channel, path, EMPTY_MESSAGE).await;
            refusal(&response.expect_err("not even the public root CA is returned"))
        }
    };
    // The TLS alert with the reason is lost if the connection closes first.
    let is_ours = |why: &CertificateRejection| *why == CertificateRejection::OurCertificate;
    assert!(rejection.as_ref().is_none_or(is_ours), "{rejection:?}");
    cluster.shutdown().await;
}

/// A manager of another cluster, with another root, acts as a man in the middle. The joining node
/// compares the root with its token and sends neither the token nor anything else.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_token_is_not_sent_to_impostors() {
    let mut cluster = Cluster::new().managers(1).start().await.unwrap();
    let token = cluster.join_token(NodeRole::Worker).await.unwrap();
    let other = Cluster::new().managers(1).start().await.unwrap();
    let impostor = other.machines[0].advertise_addr().unwrap();
    assert_ne!(cluster_and_node_id(&other.machines[0]), cluster_and_node_id(&cluster.machines[0]));
    let index = cluster.add_machine("victim").await.unwrap();
    let refused = cluster.machines[index].join(&token, &impostor).await;
    let text = format!("{:#}", refused.unwrap_err());
    assert!(text.contains("root"), "{text}");
    let nodes = other.machines[0].nodes().await.unwrap();
    assert_eq!(nodes.len(), 1, "the impostor registered no node");
    other.shutdown().await;
    cluster.shutdown().await;
}

/// Also tests expired tokens and those of other clusters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revoked_and_used_tokens_are_rejected() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let machine = &cluster.machines[0];
    let control = machine.control().await.unwrap();
    let assert_refused = async |token: &str, expected_error: &str| {
        let status = try_join(machine, token).await.unwrap_err();
        assert_eq!(status.code(), Code::InvalidArgument, "{status}");
        assert!(status.message().contains(expected_error), "{status}");
    };
    // A rotation revokes the previous token.
    let permanent = cluster.join_token(NodeRole::Worker).await.unwrap();
    try_join(machine, &permanent).await.unwrap();
    let role = objects::NodeRole::Worker.into();
    let rotate = RotateJoinTokenRequest { role };
    control.rotate_join_token(rotate).await.unwrap();
    assert_refused(&permanent, "was revoked").await;
    let create = async |request: CreateJoinTokenRequest| {
        control.create_join_token(request).await.unwrap().token.unwrap().token
    };
    let named =
        |name: &str| CreateJoinTokenRequest { name: name.to_owned(), role, ..Default::default() };
    let single_use = create(CreateJoinTokenRequest { uses_max: Some(1), ..named("once") }).await;
    let expires_in = Some(1_000_000_000); // One second in nanoseconds.
    let short_lived = create(CreateJoinTokenRequest { expires_in, ..named("brief") }).await;
    let revoked = create(named("revoked")).await;
    try_join(machine, &single_use).await.unwrap();
    assert_refused(&single_use, "used up").await;
    assert_eventually("the end of the token", async || {
        let status = try_join(machine, &short_lived).await.err().context("it is still valid")?;
        anyhow::ensure!(status.message().contains("expired"), "{status}");
        Ok(())
    })
    .await;
    try_join(machine, &revoked).await.unwrap();
    let remove = RemoveJoinTokenRequest { name: "revoked".to_owned() };
    control.remove_join_token(remove).await.unwrap();
    assert_refused(&revoked, "was revoked").await;
    // A token of another cluster with the digest of this root.
    let foreign = JoinToken::generate(&fetch_roots(machine).await).unwrap();
    assert_refused(&foreign.reveal(), "was revoked").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plaintext_connections_are_rejected() {
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let addr = cluster.machines[0].advertise_addr().unwrap();
    for greeting in [
        // The preface of HTTP/2, and an empty SETTINGS frame.
        &b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0"[..],
        b"GET /info HTTP/1.1\r\nHost: swarm\r\n\r\n",
        b"SSH-2.0-x\r\n",
    ] {
        let mut stream = TcpStream::connect(&addr).await.unwrap();
        stream.write_all(greeting).await.unwrap();
        let mut received = vec![];
        // The connection may end normally or with a reset.
        let _ = stream.read_to_end(&mut received).await;
        assert!(received.is_empty() || received[0] == TLS_ALERT_RECORD, "{received:?}");
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_tls_versions_and_weak_ciphers_are_rejected() {
    if Command::new("openssl").arg("version").output().is_err() {
        test_machine::missing("openssl is not installed");
        return;
    }
    let cluster = Cluster::new().managers(1).start().await.unwrap();
    let addr = cluster.machines[0].advertise_addr().unwrap();
    let connect = async |arguments: &'static [&'static str]| {
        let addr = addr.clone();
        let openssl = tokio::task::spawn_blocking(move || {
            Command::new("openssl")
                .args(["s_client", "-connect", &addr])
                .args(arguments)
                .stdin(Stdio::null())
                .output()
        });
        let output = openssl.await.unwrap().unwrap();
        let printed = [output.stdout, output.stderr].concat();
        String::from_utf8_lossy(&printed).into_owned()
    };
    // As a control, valid settings must succeed.
    let printed = connect(&["-tls1_3", "-alpn", "h2"]).await;
    assert!(printed.contains("Cipher is TLS_"), "{printed}");
    assert!(printed.contains("ALPN protocol: h2"), "{printed}");
    for arguments in [
        &["-tls1_2", "-alpn", "h2"][..],
        &["-tls1_1", "-alpn", "h2"],
        &["-tls1", "-alpn", "h2"],
        // TLS 1.3 with a weak cipher, and with another protocol than HTTP/2.
        &["-tls1_3", "-alpn", "h2", "-ciphersuites", "TLS_AES_128_CCM_8_SHA256"],
        &["-tls1_3", "-alpn", "http/1.1"],
    ] {
        let printed = connect(arguments).await;
        let shows_certificate = printed.contains("BEGIN CERTIFICATE");
        let is_refused = printed.contains("no peer certificate available");
        assert!(is_refused && !shows_certificate, "{arguments:?}: {printed}");
    }
    cluster.shutdown().await;
}
