//! OCI image layouts and `docker save` archives whose parts do not fit together.

use image::Digest;
use serde_json::{Value, json};

use super::{rejection_message, web_layer};
use crate::Fixture;
use crate::archives::{CONFIG, LAYER, Layout, MANIFEST, Tar, config, docker_save};

/// The part of an error that follows the expected digest and introduces the actual one.
const GOT: &str = ", got sha256:";

/// A layout with one image. `change` can alter its manifest and blobs before they are packed.
fn altered_layout(change: impl FnOnce(&mut Value, &mut Layout)) -> Vec<u8> {
    let layer = web_layer();
    let mut layout = Layout::default();
    let config_descriptor = layout.blob(CONFIG, config(&[&layer]).to_string().into_bytes());
    let mut manifest = json!({"config": config_descriptor, "layers": [layout.blob(LAYER, layer)]});
    change(&mut manifest, &mut layout);
    let descriptor = layout.blob(MANIFEST, manifest.to_string().into_bytes());
    layout.add_named("web", descriptor);
    layout.build()
}

fn hex_of(descriptor: &Value) -> String {
    descriptor["digest"].as_str().unwrap()["sha256:".len()..].to_owned()
}

/// Each row has an archive, and two parts of the expected error: the problem and a detail.
fn assert_archives_rejected(table: Vec<(Vec<u8>, &str, &str)>) {
    let fixture = Fixture::new();
    for (archive, problem, detail) in table {
        let message = rejection_message(&fixture, &archive);
        assert!(message.contains(problem) && message.contains(detail), "{problem}: {message}");
    }
}

#[test]
fn inconsistent_layouts_are_rejected() {
    // Appends a byte to the blob whose descriptor `part` selects in the manifest.
    let damage = |part: fn(&Value) -> &Value| {
        altered_layout(|manifest, layout| {
            let hex = hex_of(part(manifest));
            layout.blobs.get_mut(&hex).unwrap().push(b' ');
        })
    };
    let wrong_diff_id = altered_layout(|manifest, layout| {
        let wrong = config(&[b"something else"]).to_string().into_bytes();
        manifest["config"] = layout.blob(CONFIG, wrong);
    });
    let mut changed_manifest = Layout::default();
    changed_manifest.image("web", &[&web_layer()]);
    let hex = hex_of(&changed_manifest.index[0]);
    changed_manifest.blobs.get_mut(&hex).unwrap().push(b'\n');
    let mut wrong_size = Layout::default();
    wrong_size.image("web", &[&web_layer()]);
    wrong_size.index[0]["size"] = json!(7);
    let layer_digest = |digest: String| {
        altered_layout(move |manifest, _| manifest["layers"][0]["digest"] = json!(digest))
    };
    let absent_digest = Digest::of(b"other").to_string();
    assert_archives_rejected(vec![
        (damage(|manifest| &manifest["layers"][0]), "the layer has the wrong digest", GOT),
        (damage(|manifest| &manifest["config"]), "the configuration has the wrong digest", GOT),
        (wrong_diff_id, "the uncompressed layer has the wrong digest", GOT),
        (changed_manifest.build(), "the manifest has the wrong digest", GOT),
        (wrong_size.build(), "has the wrong size", "expected 7 bytes"),
        (layer_digest(absent_digest), "refers to the layer sha256:", "does not contain it"),
        (layer_digest("md5:0123".to_owned()), "`md5:0123` is not a digest", "sha256"),
        (layer_digest("sha256:../../etc".to_owned()), "is not a digest", "sha256"),
        (
            altered_layout(|manifest, _| manifest["layers"] = json!([])),
            "is inconsistent",
            "1 layers and its manifest 0",
        ),
    ]);
}

#[test]
fn inconsistent_saved_archives_are_rejected() {
    let mut saved = docker_save(&["web"], &[&web_layer()]);
    let content = b"program";
    let position = saved.windows(content.len()).position(|bytes| bytes == content).unwrap();
    saved[position] ^= 1;
    // This configuration is named after the digest of a different one. That is noticed before the
    // missing layer.
    let other_config = config(&[&web_layer()]).to_string();
    let name = format!("{}.json", Digest::of(other_config.as_bytes()).hex());
    let manifest = json!([{"Config": name, "Layers": ["l"]}]).to_string();
    let misnamed = Tar::new()
        .file(&name, &config(&[b"x"]).to_string())
        .file("manifest.json", &manifest)
        .build();
    assert_archives_rejected(vec![
        (saved, "the uncompressed layer has the wrong digest", GOT),
        (misnamed, "the configuration has the wrong digest", GOT),
    ]);
}
