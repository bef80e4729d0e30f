//! Tests of manifests, configurations and tags.
//!
//! `add_fault` makes the registry misbehave: `test_registry::Fault` explains each word, such as
//! `flip` (corrupts a byte) or `on=ENDPOINT`. A `Fixture` is a registry with one image, and a
//! client; an *impatient* one has time limits of 0.3 s. The argument `None` means no credentials.

use oci::Digest;
use oci::manifest::{Document, OCI_MANIFEST};
use registry::{Client, Error, Timeouts};
use test_registry::{Endpoint, Settings, TestImage};
use types::Platform;
use types::image::Reference;

use crate::{Fixture, REPOSITORY, impatient_options, pull, reference, test_image};

#[tokio::test]
async fn a_pull_needs_four_requests() {
    let fixture = Fixture::new().await;
    assert_eq!(fixture.pull(None).await.unwrap(), fixture.content);
    let requests = fixture.registry.requests();
    let summary: Vec<_> =
        requests.iter().map(|request| (request.method.as_str(), request.endpoint)).collect();
    let expected = [
        ("HEAD", Endpoint::Manifest),
        ("GET", Endpoint::Manifest),
        ("GET", Endpoint::Blob),
        ("GET", Endpoint::Blob),
    ];
    assert_eq!(summary, expected);
    assert!(requests[1].reference.starts_with("sha256:"));
    for request in &requests {
        assert_eq!(request.client, requests[0].client, "one connection is enough");
        assert_eq!(request.header("accept-encoding"), "identity");
        assert!(!request.has_credentials());
    }
}

#[tokio::test]
async fn deviations_of_real_registries_are_accepted() {
    for fault in [
        "no-header=docker-content-digest on=manifest",
        "no-header=content-length",
        "status=405 on=manifest method=HEAD",
        "status=403 on=manifest method=HEAD",
        "header=content-type:application/json on=manifest",
        "header=content-type:application/vnd.oci.image.manifest.v1+json;%20charset=utf-8 on=manifest",
        "status=500 times=2",
        "status=502 on=manifest times=4",
        "reset times=3",
        "cut=10 on=manifest method=GET times=2",
        "delay=0.05",
    ] {
        let fixture = Fixture::new().await;
        fixture.registry.add_fault(fault);
        let layer = fixture.pull(None).await.expect(fault);
        assert!(layer == fixture.content, "{fault}");
    }
}

#[tokio::test]
async fn invalid_responses_are_refused() {
    type Check = fn(&Error) -> bool;
    let other = Digest::of(b"other");
    let wrong_digest = format!("header=docker-content-digest:{other} method=HEAD");
    let long_header = format!("header=x-long:{} on=manifest", "x".repeat(100_000));
    // Each row has a fault, the check of its error, and the maximum number of requests.
    let table: [(&str, Check, usize); 13] = [
        ("flip method=GET on=manifest", |error| matches!(error, Error::WrongContent { .. }), 2),
        ("flip on=blob", |error| matches!(error, Error::WrongContent { .. }), 3),
        ("endless method=GET on=manifest", |error| matches!(error, Error::TooLarge { .. }), 2),
        ("endless on=blob", |error| matches!(error, Error::TooLarge { .. }), 3),
        ("html=200", |error| matches!(error, Error::InvalidResponse { .. }), 2),
        ("missing on=manifest", Error::is_not_found, 2),
        ("missing on=blob", Error::is_not_found, 3),
        ("status=403", Error::is_denied, 2),
        ("status=401", Error::is_denied, 3),
        ("status=451", |error| matches!(error, Error::Status { .. }), 2),
        ("status=503", Error::is_unavailable, 5),
        (&long_header, Error::is_unavailable, 5),
        // The tag and its digest lead to different manifests.
        (&wrong_digest, Error::is_not_found, 2),
    ];
    for (fault, is_expected, requests_max) in table {
        let fixture = Fixture::new().await;
        fixture.registry.add_fault(fault);
        let error = fixture.pull(None).await.unwrap_err();
        let start = &fault[..fault.len().min(80)]; // One fault has a very long header.
        assert!(is_expected(&error), "{start}: {error:?}");
        let requests = fixture.registry.requests().len();
        assert!(requests <= requests_max, "{start}: {requests} requests");
    }
}

#[tokio::test]
async fn silent_registries_time_out() {
    let fixture = Fixture::impatient(Settings::default()).await;
    fixture.registry.add_fault("hang on=manifest times=2");
    assert_eq!(fixture.pull(None).await.unwrap(), fixture.content);
    fixture.registry.clear_requests();
    fixture.registry.add_fault("hang");
    let error = fixture.client.resolve(&fixture.image, None).await.unwrap_err();
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");
    // The client gives up after five attempts.
    assert_eq!(fixture.registry.requests().len(), 5);
}

#[tokio::test]
async fn long_rate_limits_are_reported_at_once() {
    let fixture = Fixture::new().await;
    fixture.registry.add_fault("status=429 header=retry-after:60 on=manifest times=2");
    // Later pulls fail during the pause: they repeat the registry's explanation, and add one note.
    for expected_notes in [0, 1, 1] {
        let error = fixture.pull(None).await.unwrap_err();
        assert!(error.is_unavailable());
        let error = error.to_string();
        assert!(error.contains("requested by a fault"), "{error}");
        assert_eq!(error.matches("next request in").count(), expected_notes, "{error}");
    }
    // Only the first pull has sent requests: HEAD, and a GET for the explanation.
    assert_eq!(fixture.registry.requests().len(), 2);
}

#[tokio::test]
async fn pull_through_caches_may_send_blobs_later_than_other_responses() {
    let fixture = Fixture::new().await;
    fixture.registry.add_fault("delay=0.7 on=blob");
    let mut options = impatient_options();
    options.timeouts.blob = Timeouts::default().blob;
    let layer = pull(&Client::new(options), &fixture.image, None).await;
    assert_eq!(layer.unwrap(), fixture.content);
}

#[tokio::test]
async fn digests_take_precedence_over_tags() {
    let fixture = Fixture::new().await;
    let digest = fixture.registry.push(REPOSITORY, "old", &test_image());
    fixture.registry.push(REPOSITORY, "latest", &TestImage::new());
    let pinned: Reference = format!("{}:missing@{digest}", fixture.image).parse().unwrap();
    let layer = pull(&fixture.client, &pinned, None).await.unwrap();
    assert_eq!(layer, fixture.content);
    // Without a digest in the headers, the content is still compared with the requested digest.
    fixture.registry.add_fault("flip on=manifest");
    fixture.registry.add_fault("no-header=docker-content-digest");
    let error = pull(&fixture.client, &pinned, None).await.unwrap_err();
    assert!(matches!(error, Error::WrongContent { .. }), "{error:?}");
}

#[tokio::test]
async fn an_index_leads_to_the_image_of_a_platform() {
    let fixture = Fixture::new().await;
    let no_variant = "";
    let image_for = |architecture| TestImage::new().platform("linux", architecture, no_variant);
    for (tag, images) in [
        ("oci", [image_for("amd64"), image_for("arm64")]),
        ("docker", [image_for("amd64").docker(), image_for("arm64").docker()]),
    ] {
        fixture.registry.push_index("multi", tag, &images);
        let name = reference(&fixture.registry, &format!("multi:{tag}"));
        let descriptor = fixture.client.resolve(&name, None).await.unwrap();
        let bytes = fixture.client.manifest(&name, &descriptor, None).await.unwrap();
        let document = Document::parse(&bytes, &descriptor.media_type, "the index").unwrap();
        let Document::Index(index) = document else { panic!("{document:?} is not an index") };
        let platform = Platform {
            os: "linux".to_owned(),
            architecture: "arm64".to_owned(),
            variant: "v8".to_owned(),
        };
        let entry = index.best(&platform).unwrap();
        let manifest_bytes = fixture.client.manifest(&name, entry, None).await.unwrap();
        let manifest = Document::parse(&manifest_bytes, &entry.media_type, "the image");
        assert!(matches!(manifest, Ok(Document::Manifest(_))), "{tag}");
    }
}

#[tokio::test]
async fn obsolete_images_are_explained() {
    let fixture = Fixture::new().await;
    let schema_1 = "application/vnd.docker.distribution.manifest.v1+prettyjws";
    fixture.registry.add_fault(&format!("header=content-type:{schema_1}"));
    let error = fixture.client.resolve(&fixture.image, None).await.unwrap_err();
    assert!(error.to_string().contains("schema 1"), "{error}");
}

#[tokio::test]
async fn all_pages_of_tags_are_listed_unless_the_repository_is_missing() {
    let settings = Settings { page_size: 2, ..Settings::default() };
    let fixture = Fixture::with(settings).await;
    for tag in ["1.0", "1.1", "2"] {
        fixture.registry.push_manifest(REPOSITORY, tag, OCI_MANIFEST, "{}");
    }
    // The request for the second page fails once, and is repeated.
    fixture.registry.add_fault("status=503 on=tags skip=1 times=1");
    let tags = fixture.client.tags(&fixture.image, None).await.unwrap();
    assert_eq!(tags, ["1.0", "1.1", "2", "latest"]);
    let missing = reference(&fixture.registry, "missing");
    let error = fixture.client.tags(&missing, None).await.unwrap_err();
    assert!(error.is_not_found());
}
