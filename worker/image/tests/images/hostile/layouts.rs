//! Layouts and saved archives whose parts do not fit together.

use super::*;

/// A layout with one image. `change` can alter its manifest and blobs before they are packed.
fn altered(change: impl FnOnce(&mut Value, &mut Layout)) -> Vec<u8> {
    let layer = web_layer();
    let mut archive = Layout::default();
    let config = archive.blob(CONFIG, config(&[&layer]).to_string().into_bytes());
    let layer = archive.blob(LAYER, layer);
    let mut manifest = json!({"config": config, "layers": [layer]});
    change(&mut manifest, &mut archive);
    let manifest = archive.blob(MANIFEST, manifest.to_string().into_bytes());
    archive.named("web", manifest);
    archive.build()
}

fn hex_of(descriptor: &Value) -> String {
    descriptor["digest"].as_str().unwrap()["sha256:".len()..].to_owned()
}

/// Loads each archive, and expects an error that contains both texts of its row.
fn assert_archives_refused(table: Vec<(Vec<u8>, &str, &str)>) {
    let fixture = Fixture::new();
    for (archive, what, detail) in table {
        let message = assert_refused(&fixture, &archive);
        let has_both = message.contains(what) && message.contains(detail);
        assert!(has_both, "{what}: {message}");
    }
}

#[test]
fn inconsistent_layouts_are_rejected() {
    // Appends a byte to the blob whose descriptor `part` selects in the manifest.
    let damage = |part: fn(&Value) -> &Value| {
        altered(|manifest, archive| {
            let hex = hex_of(part(manifest));
            archive.blobs.get_mut(&hex).unwrap().push(b' ');
        })
    };
    let wrong_diff_id = altered(|manifest, archive| {
        let wrong = config(&[b"something else"]).to_string().into_bytes();
        manifest["config"] = archive.blob(CONFIG, wrong);
    });
    let mut changed_manifest = Layout::default();
    changed_manifest.image("web", &[&web_layer()]);
    let hex = hex_of(&changed_manifest.index[0]);
    changed_manifest.blobs.get_mut(&hex).unwrap().push(b'\n');
    let mut wrong_size = Layout::default();
    wrong_size.image("web", &[&web_layer()]);
    wrong_size.index[0]["size"] = json!(7);
    let layer_digest = |digest: String| {
        altered(move |manifest, _| manifest["layers"][0]["digest"] = json!(digest))
    };
    let absent = Digest::of(b"other").to_string();
    let got = ", got sha256:";
    assert_archives_refused(vec![
        (damage(|manifest| &manifest["layers"][0]), "the layer has the wrong digest", got),
        (damage(|manifest| &manifest["config"]), "the configuration has the wrong digest", got),
        (wrong_diff_id, "the uncompressed layer has the wrong digest", got),
        (changed_manifest.build(), "the manifest has the wrong digest", got),
        (wrong_size.build(), "has the wrong size", "expected 7 bytes"),
        (layer_digest(absent), "refers to the layer sha256:", "does not contain it"),
        (layer_digest("md5:0123".to_owned()), "`md5:0123` is not a digest", "sha256"),
        (layer_digest("sha256:../../etc".to_owned()), "is not a digest", "sha256"),
        (
            altered(|manifest, _| manifest["layers"] = json!([])),
            "is inconsistent",
            "1 layers and its manifest 0",
        ),
    ]);
}

#[test]
fn inconsistent_saved_archives_are_rejected() {
    let mut saved = docker_save(&["web"], &[&web_layer()]);
    // Flips a bit in the content of the layer's only file, which is "program".
    let at = saved.windows(7).position(|w| w == b"program").unwrap();
    saved[at] ^= 1;
    // The configuration has the file name of another one. It is checked before the absent layer.
    let other_config = config(&[&web_layer()]).to_string();
    let name = format!("{}.json", Digest::of(other_config.as_bytes()).hex());
    let manifest = json!([{"Config": name, "Layers": ["l"]}]).to_string();
    let misnamed = Tar::new()
        .file(&name, &config(&[b"x"]).to_string())
        .file("manifest.json", &manifest)
        .build();
    let got = ", got sha256:";
    assert_archives_refused(vec![
        (saved, "the uncompressed layer has the wrong digest", got),
        (misnamed, "the configuration has the wrong digest", got),
    ]);
}
