//! Tests of uploads of blobs and manifests.
//!
//! `add_fault` makes the registry misbehave: `test_registry::Fault` explains each word. *Mounting*
//! shares a blob between repositories, and the fault `no-mount` refuses that.

use std::io::Write as _;

use http::Method;
use oci::Digest;
use oci::manifest::{Descriptor, OCI_MANIFEST};
use registry::{Error, Uploaded};
use tempfile::NamedTempFile;
use test_registry::{Auth, Endpoint, Settings};

use crate::{Fixture, REPOSITORY, alice, reference};

/// A blob that is not in the registry.
struct Blob {
    content: Vec<u8>,
    descriptor: Descriptor,
    file: NamedTempFile,
}

fn new_blob() -> Blob {
    let content = b"0123456789".repeat(100_000);
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(&content).unwrap();
    let media_type = "application/vnd.oci.image.layer.v1.tar";
    let descriptor = Descriptor::new(media_type, Digest::of(&content), content.len() as u64);
    Blob { content, descriptor, file }
}

impl Fixture {
    /// Uploads a blob as the user `alice`, or mounts it from the repository `mount_from`.
    async fn upload(
        &self,
        repository: &str,
        mount_from: Option<&str>,
        blob: &Blob,
    ) -> Result<Uploaded, Error> {
        let image = reference(&self.registry, repository);
        let from = mount_from.map(|name| reference(&self.registry, name));
        let Blob { descriptor, file, .. } = blob;
        let user = alice();
        let ignore = |_sent_bytes: u64| {};
        self.client
            .upload(&image, descriptor, file.path(), from.as_ref(), Some(&user), &ignore)
            .await
    }
}

#[tokio::test]
async fn images_are_pushed_with_the_fewest_uploads() {
    for auth in [Auth::None, Auth::Basic, Auth::Bearer] {
        let fixture = Fixture::with(Settings { auth, ..Settings::default() }).await;
        let blob = new_blob();
        let sent = fixture.upload("new", None, &blob).await.unwrap();
        assert_eq!(sent, Uploaded::Sent);
        assert_eq!(fixture.registry.blob("new", &blob.descriptor.digest).unwrap(), blob.content);
        let present = fixture.upload("new", None, &blob).await.unwrap();
        assert_eq!(present, Uploaded::Present);
        let mounted = fixture.upload("other", Some("new"), &blob).await.unwrap();
        assert_eq!(mounted, Uploaded::Mounted);
        fixture.registry.add_fault("no-mount");
        let sent = fixture.upload("third", Some("new"), &blob).await.unwrap();
        assert_eq!(sent, Uploaded::Sent);
        // A registry that does not mount starts a normal upload, which is used.
        let uploads = fixture.requests(Endpoint::Upload);
        let starts = uploads
            .iter()
            .filter(|request| request.repository == "third")
            .filter(|request| request.method == Method::POST);
        assert_eq!(starts.count(), 1);

        let image = reference(&fixture.registry, "new:1");
        let layer = &blob.descriptor; // It also serves as the configuration.
        let document = serde_json::json!({
            "schemaVersion": 2, "mediaType": OCI_MANIFEST, "config": layer, "layers": [layer],
        });
        let manifest = serde_json::to_vec_pretty(&document).unwrap();
        fixture.client.put_manifest(&image, OCI_MANIFEST, &manifest, Some(&alice())).await.unwrap();
        let (_media_type, stored) = fixture.registry.manifest("new", "1").unwrap();
        assert_eq!(stored, manifest);
    }
}

#[tokio::test]
async fn interrupted_uploads_start_again() {
    // 404 and 416 mean that the registry has lost the upload. The client makes five attempts.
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
        let blob = new_blob();
        let sent = fixture.upload("new", None, &blob).await;
        assert!(matches!(sent, Ok(Uploaded::Sent)), "{fault}: {sent:?}");
        assert!(fixture.registry.blob("new", &blob.descriptor.digest).is_some(), "{fault}");
    }
}

#[tokio::test]
async fn refused_uploads_are_final() {
    let settings = Settings {
        auth: Auth::Bearer,
        rights: vec!["alice=test/*:pull".parse().unwrap()], // She may not push to `test/web`.
        ..Settings::default()
    };
    let fixture = Fixture::with(settings).await;
    let blob = new_blob();
    let error = fixture.upload(REPOSITORY, None, &blob).await.unwrap_err();
    assert!(matches!(error, Error::Denied { action: "push", .. }), "{error:?}");
    let requests = fixture.registry.requests();
    assert!(requests.iter().all(|request| request.method != Method::PUT));
}

#[tokio::test]
async fn manifests_with_unknown_layers_are_refused() {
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
    let mut blob = new_blob();
    std::fs::write(blob.file.path(), vec![0; blob.content.len()]).unwrap();
    let changed = fixture.upload("new", None, &blob).await;
    assert!(changed.is_err(), "the client checks the digest: {changed:?}");
    // The handle is still at the end of the file, so this appends.
    blob.file.write_all(b"more").unwrap();
    let longer = fixture.upload("new", None, &blob).await;
    assert!(matches!(longer, Err(Error::File { .. })), "{longer:?}");
    assert!(fixture.registry.blob("new", &blob.descriptor.digest).is_none());
}

#[tokio::test]
async fn uploads_follow_redirects_without_credentials() {
    let fixture = Fixture::with(Settings { auth: Auth::Basic, ..Settings::default() }).await;
    let target = Fixture::new().await.registry;
    fixture.registry.add_fault(&format!(
        "redirect=http://{}/v2/new/blobs/uploads/ on=upload method=POST",
        target.host()
    ));
    let blob = new_blob();
    let sent = fixture.upload("new", None, &blob).await.unwrap();
    assert_eq!(sent, Uploaded::Sent);
    assert_eq!(target.blob("new", &blob.descriptor.digest).unwrap(), blob.content);
    let requests = target.requests();
    assert!(requests.iter().all(|request| !request.has_credentials()));
}

#[tokio::test]
async fn other_hosts_receive_uploads_without_credentials() {
    let settings = Settings {
        auth: Auth::Basic,
        storage: Some(([127, 0, 0, 2], 0).into()), // A free port on another host.
        ..Settings::default()
    };
    let fixture = Fixture::with(settings).await;
    let location = format!("http://{}/upload?id=1", fixture.registry.storage());
    fixture.registry.add_fault(&format!("header=location:{location} on=upload method=POST"));
    let blob = new_blob();
    // The storage of the test registry does not accept uploads.
    let refused = fixture.upload("new", None, &blob).await;
    assert!(matches!(refused, Err(Error::Status { .. })), "{refused:?}");
    let requests = fixture.requests(Endpoint::Storage);
    assert_eq!(requests.len(), 1);
    assert_eq!(requests[0].query("digest"), Some(blob.descriptor.digest.to_string()));
    assert!(!requests[0].has_credentials());
}
