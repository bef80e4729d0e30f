//! Tests of uploads of blobs and manifests.
//!
//! `add_fault` makes the registry misbehave (see `test_registry::Fault`): `reset` drops the
//! connection, `no-mount` refuses to mount, that is, to share a blob between repositories;
//! `on=ENDPOINT`, `method=` and `times=N` select requests.

use std::io::Write as _;

use http::Method;
use oci::Digest;
use oci::manifest::{Descriptor, OCI_MANIFEST};
use registry::{Error, Uploaded};
use tempfile::NamedTempFile;
use test_registry::{Auth, Endpoint, Settings};

use crate::{Fixture, IMAGE, alice, reference};

/// A blob that is not in the registry: its content, its descriptor, and a file with it.
fn blob() -> (Vec<u8>, Descriptor, NamedTempFile) {
    let content = b"0123456789".repeat(100_000);
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(&content).unwrap();
    let descriptor = Descriptor {
        media_type: "application/vnd.oci.image.layer.v1.tar".to_owned(),
        digest: Digest::of(&content),
        size: content.len() as u64,
        platform: None,
        annotations: Default::default(),
    };
    (content, descriptor, file)
}

impl Fixture {
    /// Uploads a blob as the user `alice`, or mounts it from the repository `mount_from`.
    async fn upload(
        &self,
        repository: &str,
        mount_from: Option<&str>,
        blob: &Descriptor,
        file: &NamedTempFile,
    ) -> Result<Uploaded, Error> {
        let image = reference(&self.registry, repository);
        let from = mount_from.map(|name| reference(&self.registry, name));
        let path = file.path();
        let credentials = alice();
        self.client.upload(&image, blob, path, from.as_ref(), Some(&credentials), &|_| {}).await
    }
}

#[tokio::test]
async fn images_are_pushed_with_the_fewest_uploads() {
    for auth in [Auth::None, Auth::Basic, Auth::Bearer] {
        let fixture = Fixture::with(Settings { auth, ..Settings::default() }).await;
        let (content, layer, file) = blob();
        let sent = fixture.upload("new", None, &layer, &file).await.unwrap();
        assert_eq!(sent, Uploaded::Sent);
        assert_eq!(fixture.registry.blob("new", &layer.digest).unwrap(), content);
        let present = fixture.upload("new", None, &layer, &file).await.unwrap();
        assert_eq!(present, Uploaded::Present);
        let mounted = fixture.upload("other", Some("new"), &layer, &file).await.unwrap();
        assert_eq!(mounted, Uploaded::Mounted);
        fixture.registry.add_fault("no-mount");
        let sent = fixture.upload("third", Some("new"), &layer, &file).await.unwrap();
        assert_eq!(sent, Uploaded::Sent);
        // A registry that does not mount starts a normal upload, which is used.
        let uploads = fixture.requests(Endpoint::Upload);
        let starts = uploads
            .iter()
            .filter(|request| request.repository == "third")
            .filter(|request| request.method == Method::POST);
        assert_eq!(starts.count(), 1);

        let image = reference(&fixture.registry, "new:1");
        let manifest = serde_json::json!({
            "schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": layer, "layers": [layer],
        });
        let manifest = serde_json::to_vec_pretty(&manifest).unwrap();
        fixture.client.put_manifest(&image, OCI_MANIFEST, &manifest, Some(&alice())).await.unwrap();
        let (_media_type, stored) = fixture.registry.manifest("new", "1").unwrap();
        assert_eq!(stored, manifest);
    }
}

#[tokio::test]
async fn interrupted_uploads_start_again() {
    for fault in [
        "reset method=PUT times=2",
        "status=503 method=PUT times=2",
        "status=404 method=PUT times=1",
        "status=416 method=PUT times=1",
        "status=503 method=POST times=4",
        "status=429 header=retry-after:0 times=2",
    ] {
        let fixture = Fixture::new().await;
        fixture.registry.add_fault(&format!("{fault} on=upload"));
        let (_content, layer, file) = blob();
        let sent = fixture.upload("new", None, &layer, &file).await;
        assert!(matches!(sent, Ok(Uploaded::Sent)), "{fault}: {sent:?}");
        assert!(fixture.registry.blob("new", &layer.digest).is_some(), "{fault}");
    }
}

#[tokio::test]
async fn refused_uploads_are_final() {
    let settings = Settings {
        auth: Auth::Bearer,
        rights: vec!["alice=test/*:pull".parse().unwrap()],
        ..Settings::default()
    };
    let fixture = Fixture::with(settings).await;
    let (_content, layer, file) = blob();
    let error = fixture.upload(IMAGE, None, &layer, &file).await.unwrap_err();
    assert!(matches!(error, Error::Denied { action: "push", .. }), "{error:?}");
    let requests = fixture.registry.requests();
    assert!(requests.iter().all(|request| request.method != Method::PUT));

    // A manifest is refused if it names a layer that the registry does not have.
    let fixture = Fixture::new().await;
    let image = reference(&fixture.registry, "new");
    let manifest = format!(r#"{{"mediaType":"{OCI_MANIFEST}","layers":[{{}}]}}"#);
    let put = fixture.client.put_manifest(&image, OCI_MANIFEST, manifest.as_bytes(), None);
    let error = put.await.unwrap_err();
    assert!(error.to_string().contains("unknown to registry"), "{error}");
}

#[tokio::test]
async fn changed_files_are_not_uploaded() {
    let fixture = Fixture::new().await;
    let (content, layer, mut file) = blob();
    std::fs::write(file.path(), vec![0; content.len()]).unwrap();
    let changed = fixture.upload("new", None, &layer, &file).await;
    assert!(changed.is_err(), "{changed:?}");
    file.write_all(b"more").unwrap();
    let longer = fixture.upload("new", None, &layer, &file).await;
    assert!(matches!(longer, Err(Error::File { .. })), "{longer:?}");
    assert!(fixture.registry.blob("new", &layer.digest).is_none());
}

#[tokio::test]
async fn uploads_follow_redirects_without_credentials() {
    let fixture = Fixture::with(Settings { auth: Auth::Basic, ..Settings::default() }).await;
    let target = Fixture::new().await.registry;
    fixture.registry.add_fault(&format!(
        "redirect=http://{}/v2/new/blobs/uploads/ on=upload method=POST",
        target.host()
    ));
    let (content, layer, file) = blob();
    let sent = fixture.upload("new", None, &layer, &file).await.unwrap();
    assert_eq!(sent, Uploaded::Sent);
    assert_eq!(target.blob("new", &layer.digest).unwrap(), content);
    let requests = target.requests();
    assert!(requests.iter().all(|request| !request.has_credentials()));
}

#[tokio::test]
async fn other_hosts_receive_uploads_without_credentials() {
    let settings = Settings {
        auth: Auth::Basic,
        storage: Some(([127, 0, 0, 2], 0).into()),
        ..Settings::default()
    };
    let fixture = Fixture::with(settings).await;
    let location = format!("http://{}/upload?id=1", fixture.registry.storage());
    fixture.registry.add_fault(&format!("header=location:{location} on=upload method=POST"));
    let (_content, layer, file) = blob();
    // The storage of the test registry does not accept uploads.
    let refused = fixture.upload("new", None, &layer, &file).await;
    assert!(matches!(refused, Err(Error::Status { .. })), "{refused:?}");
    let requests = fixture.requests(Endpoint::Storage);
    assert_eq!(requests.len(), 1);
    assert_eq!(requests[0].query("digest"), Some(layer.digest.to_string()));
    assert!(!requests[0].has_credentials());
}
