//! Validation of identities, and renewal times.

use super::*;
use crate::RootCa;

/// A fixed time, in nanoseconds since 1970.
const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);
const VALIDITY: Duration = Duration::from_hours(9);

fn issue(root: &RootCa, key: &PrivateKey) -> String {
    let subject = Subject {
        cluster_id: ClusterId::from_number(1),
        role: NodeRole::Manager,
        node_id: NodeId::from_number(2),
    };
    root.issue(&key.csr_pem().unwrap(), &subject, VALIDITY, NOW).unwrap()
}

fn bundle(roots: &[&RootCa]) -> RootBundle {
    let pem: Vec<u8> = roots.iter().flat_map(|root| root.bundle().pem().to_vec()).collect();
    RootBundle::from_pem(pem).unwrap()
}

#[test]
fn identity_exposes_certificate_fields() {
    let root = RootCa::generate(NOW).unwrap();
    let key = PrivateKey::generate().unwrap();
    let chain = issue(&root, &key);
    let identity = Identity::new(key, &chain, bundle(&[&root])).unwrap();
    assert_eq!(identity.cluster_id(), ClusterId::from_number(1));
    assert_eq!(identity.role(), NodeRole::Manager);
    assert_eq!(identity.node_id(), NodeId::from_number(2));
    assert_eq!(identity.not_before().plus(BACKDATE), NOW);
    let end = NOW.plus(VALIDITY);
    assert_eq!(identity.peer().cert_not_after, end);
    assert!(!identity.is_expired(Timestamp(end.0 - 1)));
    assert!(identity.is_expired(end));
}

#[test]
fn renewal_time_is_between_50_and_80_percent_of_lifetime() {
    let root = RootCa::generate(NOW).unwrap();
    let key = PrivateKey::generate().unwrap();
    let chain = issue(&root, &key);
    let identity = Identity::new(key, &chain, bundle(&[&root])).unwrap();
    // The lifetime counts from the time of issue, not from the backdated start of the validity.
    let after_issue = |random| identity.renew_at(random).since(NOW);
    assert_eq!(after_issue(0), VALIDITY / 2);
    assert_eq!(after_issue(u32::MAX), VALIDITY * 8 / 10);
    assert!(after_issue(u32::MAX / 2).abs_diff(VALIDITY * 65 / 100).as_secs() < 2);
}

#[test]
fn mismatched_parts_are_rejected() {
    let root = RootCa::generate(NOW).unwrap();
    let other_root = RootCa::generate(NOW).unwrap();
    let key = PrivateKey::generate().unwrap();
    let chain = issue(&root, &key);
    let new_identity = |chain: &str, roots| {
        let key = PrivateKey::from_pem(&key.to_pem()).unwrap();
        Identity::new(key, chain, roots)
    };
    let error = new_identity(&chain, bundle(&[&other_root])).unwrap_err();
    assert!(matches!(error, Error::Untrusted(_)), "{error}");
    let error = new_identity(&issue(&root, &PrivateKey::generate().unwrap()), bundle(&[&root]))
        .unwrap_err();
    assert!(matches!(error, Error::KeyMismatch { .. }), "{error}");
    let root_pem = std::str::from_utf8(root.bundle().pem()).unwrap();
    let too_long = chain.repeat(CHAIN_LEN_MAX + 1);
    for bad in ["", "nonsense", &chain[..chain.len() / 2], root_pem, &too_long] {
        new_identity(bad, bundle(&[&root])).unwrap_err();
    }
    let both = new_identity(&chain, bundle(&[&other_root, &root])).unwrap();
    assert_eq!(both.roots().roots(), 2);
    both.with_roots(bundle(&[&root])).unwrap();
    assert!(matches!(both.with_roots(bundle(&[&other_root])), Err(Error::Untrusted(_))));
}

#[test]
fn bundle_accepts_only_root_certificates() {
    let root = RootCa::generate(NOW).unwrap();
    let leaf = issue(&root, &PrivateKey::generate().unwrap());
    // A bundle may have 8 certificates and 64 KiB.
    let too_many = root.bundle().pem().repeat(9);
    let too_long = vec![b'x'; 70_000];
    for bad in [&b""[..], b"nonsense", leaf.as_bytes(), &too_many, &too_long] {
        assert!(RootBundle::from_pem(bad).is_err());
    }
    let commented = [b"# our root\n", root.bundle().pem()].concat();
    let bundle = RootBundle::from_pem(commented.clone()).unwrap();
    assert_eq!(bundle.pem(), commented);
    assert_ne!(bundle.digest(), root.bundle().digest());
}
