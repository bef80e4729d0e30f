//! Tests of layer downloads with interruptions, wrong content and redirects.
//!
//! Faults of the registry (see `test_registry::Fault`): `cut=N` disconnects and `stall=N` stops
//! after N bytes; `short` and `long` change the size; `skip=N` and `times=N` select requests;
//! `redirect` leads to a storage server. The layer of a `Fixture` has about 1.6 MB.

use std::time::{Duration, Instant};

use registry::Error;
use test_registry::{Auth, Authority, Endpoint, Settings, Tls};
use tokio::time::timeout;

use crate::{Fixture, alice};

/// Settings with a storage at another IP address.
fn with_storage() -> Settings {
    Settings { storage: Some(([127, 0, 0, 2], 0).into()), auth: Auth::Basic, ..Settings::default() }
}

#[tokio::test]
async fn interrupted_downloads_continue() {
    for (faults, expected_requests) in [
        // Progress resets the limit of five attempts.
        (vec!["cut=200000 times=7"], 8),
        (vec!["reset times=2"], 3),
        (vec!["status=503 times=4"], 5),
        (vec!["status=429 header=retry-after:0 times=4"], 5),
        // Registries without support for ranges respond in several ways.
        (vec!["cut=300000 times=1", "no-range"], 2),
        (vec!["cut=300000 times=1", "status=416 skip=1 times=1"], 3),
        (vec!["cut=300000 times=1", "status=500 skip=1 times=1"], 3),
        (vec!["cut=300000 times=1", "no-header=content-range"], 3),
        (vec!["no-header=content-length"], 1),
        (vec!["slow=8000000"], 1),
    ] {
        let fixture = Fixture::new().await;
        for fault in &faults {
            fixture.registry.add_fault(fault);
        }
        let content = fixture.download(None).await;
        assert!(content.is_ok_and(|content| content == fixture.content), "{faults:?}");
        assert_eq!(fixture.requests(Endpoint::Blob).len(), expected_requests, "{faults:?}");
    }
}

#[tokio::test]
async fn silent_downloads_continue() {
    for fault in ["stall=300000 times=1", "hang times=1"] {
        let fixture = Fixture::impatient(Settings::default()).await;
        fixture.registry.add_fault(fault);
        let content = fixture.download(None).await;
        assert!(content.is_ok_and(|content| content == fixture.content), "{fault}");
    }
}

#[tokio::test]
async fn only_missing_parts_are_requested() {
    let fixture = Fixture::new().await;
    fixture.registry.add_fault("cut=300000 times=2");
    let mut download = fixture.client.download(&fixture.image, &fixture.layer, None);
    while download.chunk().await.unwrap().is_some() {}
    // `reject` reports a wrong digest, and returns whether a second download can succeed.
    assert!(download.reject(), "a resumed download is worth repeating");
    let requests = fixture.requests(Endpoint::Blob);
    let ranges: Vec<&str> = requests.iter().map(|request| request.header("range")).collect();
    assert_eq!(ranges, ["", "bytes=300000-", "bytes=600000-"]);
}

#[tokio::test]
async fn wrong_sizes_are_refused() {
    for fault in ["short", "long", "short no-range", "long no-header=content-length"] {
        let fixture = Fixture::new().await;
        fixture.registry.add_fault(fault);
        match fixture.download(None).await {
            Err(Error::WrongSize { .. }) => {}
            // Without a declared size, reading stops at the expected one.
            Ok(content) => assert_eq!(content, fixture.content, "{fault}"),
            Err(error) => panic!("{fault}: {error:?}"),
        }
        assert_eq!(fixture.requests(Endpoint::Blob).len(), 1, "{fault}");
    }
}

#[tokio::test]
async fn endless_downloads_end_at_the_expected_size() {
    let mut fixture = Fixture::new().await;
    fixture.registry.add_fault("endless");
    // The registry sends data without end, so the download must stop at whatever size it expects.
    fixture.layer.size += 1_000_000;
    let content = fixture.download(None).await.unwrap();
    assert_eq!(content.len() as u64, fixture.layer.size);
}

#[tokio::test]
async fn downloads_without_progress_fail() {
    for fault in ["stall=0", "cut=0", "reset", "status=503"] {
        let fixture = Fixture::impatient(Settings::default()).await;
        fixture.registry.add_fault(fault);
        let error = fixture.download(None).await.unwrap_err();
        assert!(error.is_unavailable(), "{fault}: {error:?}");
        // The client gives up after five attempts.
        assert_eq!(fixture.requests(Endpoint::Blob).len(), 5, "{fault}");
    }
}

#[tokio::test]
async fn a_rate_limit_pauses_all_requests_to_the_registry() {
    let fixture = Fixture::new().await;
    fixture.registry.add_fault("status=429 header=retry-after:2 times=1");
    let start = Instant::now();
    let download = timeout(Duration::from_secs(1), fixture.download(None)).await;
    assert!(download.is_err(), "the download waits");
    fixture.client.resolve(&fixture.image, None).await.unwrap();
    assert!(start.elapsed() >= Duration::from_secs(2));
    assert_eq!(fixture.registry.requests().len(), 2, "the limited download and the resolve");
}

#[tokio::test]
async fn redirects_carry_no_credentials() {
    for (faults, blob_requests) in [
        (vec!["redirect on=blob"], 1),
        // The URL of the storage may have expired, so a resumed download starts at the registry.
        (vec!["redirect on=blob", "cut=300000 on=storage times=2"], 3),
        (vec!["redirect on=blob", "status=503 on=storage times=1"], 2),
        (vec!["status=302 header=location:STORAGE on=blob"], 1),
        (vec!["status=303 header=location:STORAGE on=blob"], 1),
        (vec!["status=308 header=location:STORAGE on=blob"], 1),
    ] {
        let fixture = Fixture::with(with_storage()).await;
        let storage = fixture.registry.storage();
        let url = format!("http://{storage}/{}", fixture.layer.digest);
        for fault in &faults {
            fixture.registry.add_fault(&fault.replace("STORAGE", &url));
        }
        let content = fixture.download(Some(&alice())).await;
        assert!(content.is_ok_and(|content| content == fixture.content), "{faults:?}");
        let requests = fixture.requests(Endpoint::Storage);
        assert!(!requests.is_empty());
        assert!(!requests.iter().any(|request| request.has_credentials()), "{faults:?}");
        // A first request without credentials may have been needed to get the challenge.
        let count = fixture.requests(Endpoint::Blob).len();
        assert!(count == blob_requests || count == blob_requests + 1, "{faults:?}");
    }
}

#[tokio::test]
async fn endless_redirects_are_refused() {
    let fixture = Fixture::with(with_storage()).await;
    fixture.registry.add_fault("redirect");
    let error = fixture.download(Some(&alice())).await.unwrap_err();
    assert!(matches!(error, Error::InvalidResponse { .. }), "{error:?}");
    assert!(fixture.requests(Endpoint::Storage).len() <= 10, "the limit is 10 redirects");
}

#[tokio::test]
async fn redirects_never_leave_https() {
    let identity = Authority::new().issue(&["127.0.0.1"]);
    let settings = Settings { tls: Some(Tls { identity, client_ca: None }), ..Settings::default() };
    let fixture = Fixture::with(settings).await;
    let plain = Fixture::new().await;
    assert_eq!(fixture.download(None).await.unwrap(), fixture.content);
    let url = format!("http://{}/v2/test/web/blobs/x", plain.registry.host());
    fixture.registry.add_fault(&format!("redirect={url}"));
    let error = fixture.download(None).await.unwrap_err();
    assert!(error.to_string().contains("HTTPS"), "{error}");
    assert!(plain.registry.requests().is_empty());
}
