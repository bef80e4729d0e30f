//! The root CA: its certificate and key, the requests that it accepts, and what it issues for them.

use std::process::Command;

use proptest::prelude::*;
use rcgen::{CustomExtension, KeyPair};
use types::{ClusterId, NodeId};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::*;
use crate::Identity;
use crate::certificate::CSR_BYTES_MAX;

/// A fixed time, in nanoseconds since 1970.
const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);
const HOUR_SECS: i64 = 3600;
const TWENTY_YEARS_SECS: i64 = 20 * 365 * 24 * HOUR_SECS;
/// Certificates are valid this long before their issue, for peers with slow clocks.
const BACKDATE_SECS: i64 = HOUR_SECS;

fn subject(role: NodeRole) -> Subject {
    Subject { cluster_id: ClusterId::from_number(11), role, node_id: NodeId::from_number(22) }
}

fn now_secs() -> i64 {
    i64::try_from(NOW.0 / 1_000_000_000).unwrap()
}

fn der_of(chain: &str) -> Vec<u8> {
    pem::parse(chain).unwrap().into_contents()
}

fn csr_pem_of(der: Vec<u8>) -> String {
    pem::encode(&pem::Pem::new("CERTIFICATE REQUEST", der))
}

/// All fields of a certificate except for key, serial number and signature.
#[derive(Debug, PartialEq, Eq)]
struct Fields {
    subject: String,
    issuer: String,
    /// The subject alternative names.
    names: Vec<String>,
    not_before: i64,
    not_after: i64,
    key_usage: String,
    extended_key_usage: Vec<&'static str>,
    is_ca: bool,
    extensions: Vec<String>,
}

fn fields(der: &[u8]) -> Fields {
    let (_, cert) = X509Certificate::from_der(der).unwrap();
    let extended = cert.extended_key_usage().unwrap().map(|extension| extension.value.clone());
    let mut extended_key_usage = Vec::new();
    if let Some(usage) = extended {
        assert!(usage.other.is_empty() && !usage.any && !usage.code_signing && !usage.ocsp_signing);
        if usage.server_auth {
            extended_key_usage.push("server");
        }
        if usage.client_auth {
            extended_key_usage.push("client");
        }
    }
    let to_text = |name: &GeneralName<'_>| match name {
        GeneralName::DNSName(text) => (*text).to_owned(),
        other => format!("{other:?}"),
    };
    Fields {
        subject: cert.subject().to_string(),
        issuer: cert.issuer().to_string(),
        names: cert
            .subject_alternative_name()
            .unwrap()
            .map(|extension| extension.value.general_names.iter().map(to_text).collect())
            .unwrap_or_default(),
        not_before: cert.validity().not_before.timestamp(),
        not_after: cert.validity().not_after.timestamp(),
        key_usage: cert.key_usage().unwrap().unwrap().value.to_string(),
        extended_key_usage,
        is_ca: cert.is_ca(),
        extensions: cert.extensions().iter().map(|extension| extension.oid.to_string()).collect(),
    }
}

fn expected_fields(role: NodeRole) -> Fields {
    let unit = organizational_unit(role);
    let Subject { cluster_id, node_id, .. } = subject(role);
    let mut names = vec![unit.to_owned(), node_id.to_string()];
    if role == NodeRole::Manager {
        names.push(CA_NAME.to_owned());
    }
    Fields {
        subject: format!("O={cluster_id}, OU={unit}, CN={node_id}"),
        issuer: "CN=swarm-ca".to_owned(),
        names,
        not_before: now_secs() - BACKDATE_SECS,
        not_after: now_secs() + 90 * 24 * HOUR_SECS,
        key_usage: "Digital Signature, Key Encipherment".to_owned(),
        extended_key_usage: vec!["server", "client"],
        is_ca: false,
        // Authority key ID, names, key usage, extended key usage, subject key ID, basic
        // constraints.
        extensions: ["2.5.29.35", "2.5.29.17", "2.5.29.15", "2.5.29.37", "2.5.29.14", "2.5.29.19"]
            .map(str::to_owned)
            .into(),
    }
}

fn issue(root: &RootCa, csr: &str, role: NodeRole) -> Result<String, Error> {
    root.issue(csr, &subject(role), NODE_VALIDITY_DEFAULT, NOW)
}

#[test]
fn root_is_valid_for_twenty_years_and_only_signs() {
    let root = RootCa::generate(NOW).unwrap();
    let found = fields(&root.bundle().certs()[0]);
    assert_eq!((found.subject.as_str(), found.issuer.as_str()), ("CN=swarm-ca", "CN=swarm-ca"));
    assert_eq!(found.not_before, now_secs() - BACKDATE_SECS);
    assert_eq!(found.not_after, now_secs() + TWENTY_YEARS_SECS);
    assert_eq!(found.key_usage, "Key Cert Sign, CRL Sign");
    assert!(found.is_ca);
    assert!(found.names.is_empty());
}

#[test]
fn node_certificate_has_expected_fields() {
    let root = RootCa::generate(NOW).unwrap();
    let key = PrivateKey::generate().unwrap();
    let csr = key.csr_pem().unwrap();
    for role in [NodeRole::Worker, NodeRole::Manager] {
        let chain = issue(&root, &csr, role).unwrap();
        assert_eq!(fields(&der_of(&chain)), expected_fields(role));
    }
    let first = der_of(&issue(&root, &csr, NodeRole::Worker).unwrap());
    let second = der_of(&issue(&root, &csr, NodeRole::Worker).unwrap());
    let (_, first_cert) = X509Certificate::from_der(&first).unwrap();
    let (_, second_cert) = X509Certificate::from_der(&second).unwrap();
    assert_ne!(first_cert.raw_serial(), second_cert.raw_serial());
}

#[test]
fn validity_is_limited_by_root() {
    let root = RootCa::generate(NOW).unwrap();
    let csr = PrivateKey::generate().unwrap().csr_pem().unwrap();
    let end_after_secs = |validity_secs: u64| {
        let validity = Duration::from_secs(validity_secs);
        let chain = root.issue(&csr, &subject(NodeRole::Worker), validity, NOW).unwrap();
        fields(&der_of(&chain)).not_after - now_secs()
    };
    for (requested_secs, expected_secs) in [
        (60, 60),
        (3600, 3600),
        (7200, 7200),
        (40 * 365 * 86_400, TWENTY_YEARS_SECS),
        (u64::MAX, TWENTY_YEARS_SECS),
    ] {
        assert_eq!(end_after_secs(requested_secs), expected_secs, "{requested_secs}");
    }
}

#[test]
fn validity_below_minimum_uses_default() {
    let hours = Duration::from_hours;
    for (duration, min, effective) in [
        (Duration::ZERO, NODE_VALIDITY_MIN, hours(90 * 24)),
        (Duration::from_secs(3599), NODE_VALIDITY_MIN, hours(90 * 24)),
        (hours(1), NODE_VALIDITY_MIN, hours(1)),
        (Duration::from_secs(5), Duration::from_secs(5), Duration::from_secs(5)),
    ] {
        assert_eq!(effective_validity(duration, min), effective, "{duration:?} {min:?}");
    }
}

#[test]
fn requested_fields_are_ignored() {
    let root = RootCa::generate(NOW).unwrap();
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap();
    let mut requested = CertificateParams::new(vec![
        "swarm-manager".to_owned(),
        "swarm-ca".to_owned(),
        "*.example.com".to_owned(),
        "192.0.2.1".to_owned(),
    ])
    .unwrap();
    requested.distinguished_name = DistinguishedName::new();
    requested.distinguished_name.push(DnType::OrganizationName, "another organization");
    requested.distinguished_name.push(DnType::OrganizationalUnitName, "swarm-manager");
    requested.distinguished_name.push(DnType::CommonName, NodeId::from_number(99).to_string());
    requested.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    requested.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    requested.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::Any, ExtendedKeyUsagePurpose::CodeSigning];
    // An arbitrary private extension, whose value is a DER `NULL`.
    requested.custom_extensions =
        vec![CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 99_999, 1], vec![5, 0])];
    let csr = requested.serialize_request(&key).unwrap().pem().unwrap();
    let chain = issue(&root, &csr, NodeRole::Worker).unwrap();
    assert_eq!(fields(&der_of(&chain)), expected_fields(NodeRole::Worker));
}

#[test]
fn invalid_requests_are_rejected() {
    let root = RootCa::generate(NOW).unwrap();
    let csr_for_algorithm = |algorithm| {
        let key = KeyPair::generate_for(algorithm).unwrap();
        CertificateParams::default().serialize_request(&key).unwrap().pem().unwrap()
    };
    let good = PrivateKey::generate().unwrap().csr_pem().unwrap();
    let der = der_of(&good);
    let other = der_of(&PrivateKey::generate().unwrap().csr_pem().unwrap());
    // A request ends with its signature, which has about this many bytes.
    let signature_len = 70;
    let mixed = [&der[..der.len() - signature_len], &other[other.len() - signature_len..]].concat();
    let trailing = [&der[..], &[0]].concat();
    let cases = [
        ("P-384", csr_for_algorithm(&rcgen::PKCS_ECDSA_P384_SHA384), "not ECDSA P-256"),
        ("Ed25519", csr_for_algorithm(&rcgen::PKCS_ED25519), "not ECDSA P-256"),
        ("another signature", csr_pem_of(mixed), "not signed by its own key"),
        ("trailing bytes", csr_pem_of(trailing), "trailing bytes"),
        ("cut off", csr_pem_of(der[..der.len() - 10].to_vec()), "failed to parse"),
        ("a key", PrivateKey::generate().unwrap().to_pem().to_string(), "is a PRIVATE KEY"),
        ("nothing", String::new(), "invalid certificate request"),
        ("too long", "x".repeat(CSR_BYTES_MAX + 1), "longer than"),
    ];
    for (what, csr, expected) in cases {
        let error = issue(&root, &csr, NodeRole::Worker).unwrap_err();
        assert!(error.to_string().contains(expected), "{what}: {error}");
    }
    issue(&root, &good, NodeRole::Worker).unwrap();
}

#[test]
fn root_roundtrips_as_pem() {
    let root = RootCa::generate(NOW).unwrap();
    let text = std::str::from_utf8(root.bundle().pem()).unwrap();
    let reloaded = RootCa::from_pem(text, &root.key_pem()).unwrap();
    assert_eq!(reloaded.bundle().digest(), root.bundle().digest());
    let key = PrivateKey::generate().unwrap();
    let chain = issue(&reloaded, &key.csr_pem().unwrap(), NodeRole::Manager).unwrap();
    Identity::new(key, &chain, root.bundle().clone()).expect("the original root CA verifies it");

    let other = RootCa::generate(NOW).unwrap();
    let error = RootCa::from_pem(text, &other.key_pem()).unwrap_err();
    assert!(matches!(error, Error::KeyMismatch { .. }), "{error}");
    let two_roots = format!("{text}{}", std::str::from_utf8(other.bundle().pem()).unwrap());
    let error = RootCa::from_pem(&two_roots, &root.key_pem()).unwrap_err();
    assert!(error.to_string().contains("found 2"), "{error}");
    let leaf_key = PrivateKey::generate().unwrap();
    let leaf = issue(&root, &leaf_key.csr_pem().unwrap(), NodeRole::Manager).unwrap();
    let error = RootCa::from_pem(&leaf, &leaf_key.to_pem()).unwrap_err();
    assert!(error.to_string().contains("not a CA certificate"), "{error}");
}

#[test]
fn debug_output_omits_keys() {
    let root = RootCa::generate(NOW).unwrap();
    let key = root.key_pem();
    let secret = key.lines().nth(1).unwrap();
    let shown = format!("{root:?} {:?}", root.issuer.key());
    assert!(!shown.contains(secret), "{shown}");
}

#[test]
fn openssl_verifies_issued_certificates() {
    let Ok(version) = Command::new("openssl").arg("version").output() else {
        test_machine::missing("openssl is not installed");
        return;
    };
    assert!(version.status.success());
    let dir = tempfile::tempdir().unwrap();
    let root_file = dir.path().join("root.pem");
    let leaf_file = dir.path().join("leaf.pem");
    let now = Timestamp::now();
    let root = RootCa::generate(now).unwrap();
    std::fs::write(&root_file, root.bundle().pem()).unwrap();
    let other_file = dir.path().join("other.pem");
    std::fs::write(&other_file, RootCa::generate(now).unwrap().bundle().pem()).unwrap();
    let verify = |roots: &std::path::Path, leaf: &std::path::Path, purpose: &str| {
        let output = Command::new("openssl")
            .args(["verify", "-x509_strict", "-purpose", purpose, "-CAfile"])
            .args([roots, leaf])
            .output()
            .unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    };
    for role in [NodeRole::Worker, NodeRole::Manager] {
        let csr = PrivateKey::generate().unwrap().csr_pem().unwrap();
        let chain = root.issue(&csr, &subject(role), NODE_VALIDITY_DEFAULT, now).unwrap();
        std::fs::write(&leaf_file, chain).unwrap();
        for purpose in ["sslserver", "sslclient"] {
            let (is_valid, text) = verify(&root_file, &leaf_file, purpose);
            assert!(is_valid, "{role} {purpose}: {text}");
        }
        let (is_valid, text) = verify(&other_file, &leaf_file, "sslclient");
        assert!(!is_valid, "{text}");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]
    #[test]
    fn damaged_request_never_yields_another_key(at in 0..1000_usize, bit in 0..8_u8) {
        let root = RootCa::generate(NOW).unwrap();
        let key = PrivateKey::generate().unwrap();
        let mut der = der_of(&key.csr_pem().unwrap());
        let at = at % der.len();
        der[at] ^= 1 << bit;
        let csr = csr_pem_of(der);
        // A damaged request is usually refused. Otherwise, the certificate must match the key.
        if let Ok(chain) = issue(&root, &csr, NodeRole::Worker) {
            prop_assert!(Identity::new(key, &chain, root.bundle().clone()).is_ok());
        }
    }
}
