//! Fuzz targets for keys, tokens, certificates and CSRs. No input may cause a panic.

use std::sync::OnceLock;
use std::time::Duration;

use identity::{ClientSubject, JoinToken, KeyFile, RootBundle, RootCa, Subject, UnlockKey};
use types::access::ClientRole;
use types::{ClientId, ClusterId, NodeId, NodeRole, Timestamp};

/// An accepted token must have only one representation, because other code compares tokens as text.
pub(crate) fn join_token(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    match text.parse::<JoinToken>() {
        Ok(token) => assert_eq!(*token.reveal(), *text),
        Err(error) => drop(error.to_string()), // Formatting must not panic either.
    }
}

/// An accepted key has only one representation, apart from surrounding white space.
pub(crate) fn unlock_key(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(key) = text.parse::<UnlockKey>() {
        assert_eq!(*key.reveal(), text.trim());
    }
}

/// An accepted file can be written and parsed again without changes.
pub(crate) fn key_file(data: &[u8]) {
    let Ok(file) = KeyFile::parse(&String::from_utf8_lossy(data)) else { return };
    let written = file.to_text();
    let reparsed = KeyFile::parse(&written).expect("written data is valid");
    assert_eq!(*reparsed.to_text(), *written);
    // The keys of the Raft log (DEK) and the version of the unlock key (KEK) are parsed on access.
    drop(file.raft_dek());
    drop(file.raft_dek_pending());
    drop(file.kek_version());
}

fn root_ca() -> &'static RootCa {
    static ROOT: OnceLock<RootCa> = OnceLock::new();
    ROOT.get_or_init(|| RootCa::generate(Timestamp::now()).expect("random numbers are available"))
}

/// Parses the data as PEM and as DER, because a fuzzer makes little progress through base64.
pub(crate) fn csr(data: &[u8]) {
    let der_as_pem = pem::encode(&pem::Pem::new("CERTIFICATE REQUEST", data));
    let validity = Duration::from_secs(3600);
    let now = Timestamp::now();
    let cluster_id = ClusterId::from_number(1);
    let node = Subject { cluster_id, role: NodeRole::Worker, node_id: NodeId::from_number(2) };
    let client =
        ClientSubject { cluster_id, role: ClientRole::Reader, client_id: ClientId::from_number(3) };
    for text in [&*String::from_utf8_lossy(data), &der_as_pem] {
        let for_node = root_ca().issue(text, &node, validity, now);
        let for_client = root_ca().issue_client(text, &client, validity, now);
        assert_eq!(for_node.is_ok(), for_client.is_ok(), "validity does not depend on the subject");
    }
}

/// An accepted bundle keeps its exact bytes. As in [`csr`], the data is also parsed as DER.
pub(crate) fn root_bundle(data: &[u8]) {
    if let Ok(bundle) = RootBundle::from_pem(data) {
        assert_eq!(bundle.pem(), data);
        assert!(bundle.roots() >= 1, "a bundle has at least one certificate");
    }
    let der_as_pem = pem::encode(&pem::Pem::new("CERTIFICATE", data));
    drop(RootBundle::from_pem(der_as_pem));
}
