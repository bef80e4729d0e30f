//! Validation of identities, and renewal times.

use super::*;
use crate::RootCa;
use crate::bundle::{BUNDLE_BYTES_MAX, ROOTS_MAX};

/// A fixed time, in nanoseconds since 1970.
const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);
const VALIDITY: Duration = Duration::from_hours(9);

fn manager() -> Subject {
    Subject {
        cluster_id: ClusterId::from_number(1),
        role: NodeRole::Manager,
        node_id: NodeId::from_number(2),
    }
}

fn issue(root: &RootCa, key: &PrivateKey) -> String {
    root.issue(&key.csr_pem().unwrap(), &manager(), VALIDITY, NOW).unwrap()
}

fn bundle(roots: &[&RootCa]) -> RootBundle {
    let pem: Vec<u8> = roots.iter().flat_map(|root| root.bundle().pem().to_vec()).collect();
    RootBundle::from_pem(pem).unwrap()
}

fn manager_identity(root: &RootCa) -> Identity {
    let key = PrivateKey::generate().unwrap();
    let chain = issue(root, &key);
    Identity::new(key, &chain, bundle(&[root])).unwrap()
}

#[test]
fn identity_exposes_certificate_fields() {
    let identity = manager_identity(&RootCa::generate(NOW).unwrap());
    assert_eq!(identity.cluster_id(), manager().cluster_id);
    assert_eq!(identity.role(), NodeRole::Manager);
    assert_eq!(identity.node_id(), manager().node_id);
    assert_eq!(identity.not_before().plus(BACKDATE), NOW);
    let end = NOW.plus(VALIDITY);
    assert_eq!(identity.peer().cert_not_after, end);
    assert!(!identity.is_expired(Timestamp(end.0 - 1)));
    assert!(identity.is_expired(end));
}

#[test]
fn renewal_time_is_between_50_and_80_percent_of_lifetime() {
    let identity = manager_identity(&RootCa::generate(NOW).unwrap());
    // `random` selects the point in the range. The lifetime counts from the time of issue.
    let after_issue = |random| identity.renew_at(random).since(NOW);
    assert_eq!(after_issue(0), VALIDITY / 2);
    assert_eq!(after_issue(u32::MAX), VALIDITY * 8 / 10);
    let deviation_from_middle = after_issue(u32::MAX / 2).abs_diff(VALIDITY * 65 / 100);
    assert!(deviation_from_middle < Duration::from_secs(2), "only rounding is tolerated");
}

#[test]
fn mismatched_parts_are_rejected() {
    let root = RootCa::generate(NOW).unwrap();
    let other_root = RootCa::generate(NOW).unwrap();
    let key = PrivateKey::generate().unwrap();
    let chain = issue(&root, &key);
    let new_identity = |chain: &str, roots| {
        // A key cannot be cloned.
        let key = PrivateKey::from_pem(&key.to_pem()).unwrap();
        Identity::new(key, chain, roots)
    };
    let error = new_identity(&chain, bundle(&[&other_root])).unwrap_err();
    assert!(matches!(error, Error::Untrusted(_)), "{error}");
    let chain_of_other_key = issue(&root, &PrivateKey::generate().unwrap());
    let error = new_identity(&chain_of_other_key, bundle(&[&root])).unwrap_err();
    assert!(matches!(error, Error::KeyMismatch { .. }), "{error}");
    let root_pem = std::str::from_utf8(root.bundle().pem()).unwrap();
    let too_long = chain.repeat(CHAIN_LEN_MAX + 1);
    for bad in ["", "nonsense", &chain[..chain.len() / 2], root_pem, &too_long] {
        assert!(new_identity(bad, bundle(&[&root])).is_err(), "{bad}");
    }
    let trusting_both = new_identity(&chain, bundle(&[&other_root, &root])).unwrap();
    assert_eq!(trusting_both.roots().certs().len(), 2);
    trusting_both.with_roots(bundle(&[&root])).unwrap();
    assert!(matches!(trusting_both.with_roots(bundle(&[&other_root])), Err(Error::Untrusted(_))));
}

#[test]
fn bundle_accepts_only_a_few_root_certificates_and_keeps_its_bytes() {
    let root = RootCa::generate(NOW).unwrap();
    let leaf = issue(&root, &PrivateKey::generate().unwrap());
    let too_many = root.bundle().pem().repeat(ROOTS_MAX + 1);
    let too_long = vec![b'x'; BUNDLE_BYTES_MAX + 1];
    for bad in [&b""[..], b"nonsense", leaf.as_bytes(), &too_many, &too_long] {
        assert!(RootBundle::from_pem(bad).is_err(), "{} bytes", bad.len());
    }
    let commented = [b"# our root\n", root.bundle().pem()].concat();
    let parsed = RootBundle::from_pem(commented.clone()).unwrap();
    assert_eq!(parsed.pem(), commented);
    assert_ne!(parsed.digest(), root.bundle().digest());
}
