//! Tests of parsing manifests and indexes, of choosing a platform, and of rejecting artifacts.

use serde_json::{Value, json};

use super::*;

const NO_MEDIA_TYPE: &str = "";

fn descriptor(media_type: &str) -> Value {
    json!({"mediaType": media_type, "digest": Digest::of(b"x"), "size": 1})
}

fn parse(document: &Value, media_type: &str) -> Result<Document, Error> {
    Document::parse(document.to_string().as_bytes(), media_type, "the manifest")
}

#[test]
fn the_media_type_and_the_fields_must_agree() {
    let index = json!({"manifests": []});
    let manifest = json!({"config": descriptor(OCI_CONFIG), "layers": null});
    let both = json!({"manifests": [], "config": descriptor(OCI_CONFIG), "layers": []});
    let table = [
        (&index, OCI_INDEX, true),
        (&index, DOCKER_LIST, true),
        (&index, NO_MEDIA_TYPE, true),
        (&index, OCI_MANIFEST, false),
        (&manifest, DOCKER_MANIFEST, true),
        (&manifest, NO_MEDIA_TYPE, true),
        (&manifest, OCI_INDEX, false),
        (&manifest, "text/html", false),
        (&both, OCI_INDEX, false),
        (&both, NO_MEDIA_TYPE, false),
        (&json!({}), NO_MEDIA_TYPE, false),
    ];
    for (document, media_type, is_valid) in table {
        let parsed = parse(document, media_type);
        assert_eq!(parsed.is_ok(), is_valid, "{media_type} {document} {parsed:?}");
    }
}

#[test]
fn the_best_platform_wins_and_attestations_are_skipped() {
    let platform = |architecture: &str, variant: &str| Platform {
        os: "linux".to_owned(),
        architecture: architecture.to_owned(),
        variant: variant.to_owned(),
    };
    // `id` gives each entry its own digest, by which the assertions recognize it.
    let entry = |os: &str, architecture: &str, variant: &str, id: u8| {
        json!({"mediaType": OCI_MANIFEST, "digest": Digest::of(&[id]), "size": 1,
               "platform": {"os": os, "architecture": architecture, "variant": variant}})
    };
    let document = json!({"manifests": [
        // An attestation, which the error at the end must not list.
        entry("unknown", "unknown", "", 0),
        entry("linux", "arm", "v6", 1),
        entry("linux", "arm", "v7", 2),
        entry("linux", "arm", "v7", 3),
        entry("linux", "arm64", "v8", 4),
    ]});
    let Ok(Document::Index(index)) = parse(&document, OCI_INDEX) else { panic!("not an index") };
    let best = |wanted: Platform| index.best(&wanted).map(|entry| entry.digest).ok();
    // Of the two equal entries, the first wins.
    assert_eq!(best(platform("arm", "v7")), Some(Digest::of(&[2])));
    assert_eq!(best(platform("arm", "v6")), Some(Digest::of(&[1])));
    assert_eq!(best(platform("arm64", "v8")), Some(Digest::of(&[4])));
    let error = index.best(&platform("amd64", "")).expect_err("no amd64");
    assert_eq!(
        error.to_string(),
        "there is no image for linux/amd64, only for linux/arm/v6, linux/arm/v7, linux/arm/v7, \
         linux/arm64/v8"
    );
}

#[test]
fn other_digest_algorithms_are_skipped_and_malformed_digests_fail() {
    let index_with = |digest: &str| {
        let mut entry = descriptor(OCI_MANIFEST);
        entry["digest"] = json!(digest);
        let index = json!({"manifests": [entry, descriptor(OCI_MANIFEST)]});
        parse(&index, OCI_INDEX)
    };
    let Ok(Document::Index(index)) = index_with(&format!("sha512:{}", "0".repeat(128))) else {
        panic!("not an index");
    };
    assert_eq!(index.manifests.len(), 1);
    for invalid in ["sha256:0", "0"] {
        assert!(matches!(index_with(invalid), Err(Error::Json { .. })), "{invalid}");
    }
}

#[test]
fn artifacts_are_not_images() {
    let gzip_layer = "application/vnd.oci.image.layer.v1.tar+gzip";
    let table = [
        (OCI_CONFIG, gzip_layer, true),
        // Old images have a generic type for their configuration.
        ("application/octet-stream", "application/vnd.docker.image.rootfs.diff.tar.gzip", true),
        (OCI_CONFIG, "application/vnd.oci.image.layer.v1.tar+lz4", false),
        ("application/vnd.oci.empty.v1+json", gzip_layer, false),
        ("application/vnd.cncf.helm.config.v1+json", gzip_layer, false),
    ];
    for (config, layer, is_image) in table {
        let document = json!({"config": descriptor(config), "layers": [descriptor(layer)]});
        let Ok(Document::Manifest(manifest)) = parse(&document, OCI_MANIFEST) else {
            panic!("not a manifest");
        };
        assert_eq!(manifest.check("the image").is_ok(), is_image, "{config} {layer}");
    }
}
