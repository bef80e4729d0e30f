//! Signatures in a registry that also has other artifacts. A bundle is a signature of Sigstore in
//! an artifact that refers to the image. Large futures are boxed.

use signature::{KeyFile, PrivateKey};
use test_registry::{Registry, Settings, TestImage};

use super::*;

fn signing_key() -> PrivateKey {
    let file = include_str!("../../../../../base/image/signature/src/tests/openssl.key");
    let password = "secret";
    file.parse::<KeyFile>().unwrap().open(password).unwrap()
}

/// Pushes an image, signs it twice with one key, calls `meanwhile`, and expects the first bundle.
async fn assert_bundle_is_found(registry: &Registry, meanwhile: impl FnOnce(Digest)) {
    let digest = registry.push("web", "1", &TestImage::new());
    let repository: Reference = format!("{}/web", registry.host()).parse().unwrap();
    let signatures = RegistrySignatures {
        client: &Client::new(registry::Options::default()),
        repository: &repository,
        credentials: None,
    };
    let key = signing_key();
    let sign = || Verified { signature: key.sign_statement(digest), key: key.public_key(), digest };
    let first = sign();
    Box::pin(signatures.add(&first)).await.unwrap();
    Box::pin(signatures.add(&sign())).await.unwrap();
    let layers = Box::pin(signatures.referring_layers(digest)).await.unwrap();
    assert_eq!(layers.len(), 1, "the second signature of the same key is not added");
    meanwhile(digest);
    let found = Box::pin(signatures.find(&[digest], &[key.public_key()])).await;
    assert_eq!(found.expect("the registry responds"), Ok(first));
}

#[tokio::test]
async fn bundle_is_found_among_many_reports() {
    let registry = Registry::start(Settings::default()).await.unwrap();
    let attach_reports = |image: Digest| {
        // Far more scan reports refer to the image than a search reads, and all are newer.
        for number in 0..20 * SIGNATURES_MAX {
            let report = json!({
                "artifactType": "application/sarif+json",
                "subject": {"digest": image},
                "annotations": {"number": number.to_string()},
            });
            let tag = format!("report-{number}");
            registry.push_manifest("web", &tag, OCI_MANIFEST, report.to_string());
        }
    };
    Box::pin(assert_bundle_is_found(&registry, attach_reports)).await;
}

#[tokio::test]
async fn bundle_is_listed_under_a_tag_if_the_registry_has_no_referrers() {
    let registry = Registry::start(Settings::default()).await.unwrap();
    // Without the referrers API, OCI prescribes an index under a tag that contains the digest.
    registry.add_fault("missing on=referrers");
    let assert_index_tag = |image: Digest| {
        let tag = format!("sha256-{}", image.hex());
        let (media_type, ..) = registry.manifest("web", &tag).unwrap();
        assert_eq!(media_type, OCI_INDEX);
    };
    Box::pin(assert_bundle_is_found(&registry, assert_index_tag)).await;
}
