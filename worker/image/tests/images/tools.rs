//! Loading archives with the file names and documents that `docker save` and other tools write.

use failure::chain;
use image::{Digest, Loaded, Progress};
use serde_json::{Value, json};

use crate::Fixture;
use crate::archives::{INDEX, LAYER, Layout, MANIFEST, Tar, config, gzip};

/// An image with one file per layer.
struct Image {
    config: Value,
    layers: Vec<Vec<u8>>,
}

impl Image {
    /// Each file contains its own name.
    fn with_files(files: &[&str]) -> Self {
        let layer = |name: &&str| Tar::new().file(name, name).build();
        let layers: Vec<Vec<u8>> = files.iter().map(layer).collect();
        let slices: Vec<&[u8]> = layers.iter().map(Vec::as_slice).collect();
        Self { config: config(&slices), layers }
    }

    fn config_bytes(&self) -> Vec<u8> {
        self.config.to_string().into_bytes()
    }

    /// Adds the blobs of the image to a layout, but no entry to index.json. Returns its descriptor.
    fn add_to(&self, layout: &mut Layout) -> Value {
        let layers: Vec<_> = self.layers.iter().map(|layer| (LAYER, layer.clone())).collect();
        layout.manifest(&self.config, &layers)
    }
}

fn hex(bytes: &[u8]) -> String {
    Digest::of(bytes).hex()
}

fn blob_path(bytes: &[u8]) -> String {
    format!("blobs/sha256/{}", hex(bytes))
}

fn manifest_entry(config: String, tags: &Value, layers: Vec<String>) -> Value {
    json!({"Config": config, "RepoTags": tags, "Layers": layers})
}

/// An archive as Docker writes it since release 25. manifest.json lists `images` with their tags,
/// but index.json only has the entries that `layout` already contains.
fn docker_25(images: &[(&Image, Value)], mut layout: Layout) -> Vec<u8> {
    let mut entries = Vec::new();
    for (image, tags) in images {
        image.add_to(&mut layout);
        let layers = image.layers.iter().map(|layer| blob_path(layer));
        entries.push(manifest_entry(blob_path(&image.config_bytes()), tags, layers.collect()));
    }
    let manifest = Value::from(entries).to_string();
    layout.extra.push(("manifest.json".to_owned(), manifest.into_bytes()));
    layout.build()
}

/// An archive without an OCI layout. `config_name` and `layer_name` receive a digest's hex digits.
fn files_only(
    images: &[(&Image, Value)],
    config_name: fn(&str) -> String,
    layer_name: fn(&str) -> String,
    compress: fn(&[u8]) -> Vec<u8>,
) -> Vec<u8> {
    let mut tar = Tar::new();
    let mut entries = Vec::new();
    for (image, tags) in images {
        let config = config_name(&hex(&image.config_bytes()));
        tar = tar.bytes(&config, &image.config_bytes());
        let mut layers = Vec::new();
        for layer in &image.layers {
            let path = layer_name(&hex(layer));
            tar = tar.bytes(&path, &compress(layer));
            layers.push(path);
        }
        entries.push(manifest_entry(config, tags, layers));
    }
    let manifest = Value::from(entries).to_string();
    tar.file("manifest.json", &manifest).build()
}

/// Loads an archive, and returns a line `NAMES FILES` per image: `web:1 a,b` has the layers with
/// the files `a` and `b`, lowest first. An image without names starts with the space. `what`
/// describes the archive in a failure.
fn load(what: &str, archive: &[u8]) -> Vec<String> {
    let fixture = Fixture::new();
    let loaded = fixture.load(archive).unwrap_or_else(|error| panic!("{what}: {}", chain(&error)));
    let line = |image: &Loaded| {
        let names: Vec<_> = image.names.iter().map(ToString::to_string).collect();
        let top_first = fixture.store.layers(&image.id).unwrap();
        let files: Vec<_> = top_first
            .iter()
            .rev()
            .flat_map(|dir| std::fs::read_dir(dir).unwrap())
            .map(|file| file.unwrap().file_name().into_string().unwrap())
            .collect();
        format!("{} {}", names.join(","), files.join(","))
    };
    loaded.iter().map(line).collect()
}

#[test]
fn docker_archives_load_completely() {
    let web = Image::with_files(&["a", "b", "c"]);
    let db = Image::with_files(&["d"]);
    let both = |web_tags: Value, db_tags: Value| [(&web, web_tags), (&db, db_tags)];
    let unnamed = || both(Value::Null, Value::Null);

    // In archives of images that were saved by digest, index.json can lack some of them.
    let mut one_listed = Layout::default();
    let listed = web.add_to(&mut one_listed);
    one_listed.index.push(listed);
    let archive = docker_25(&unnamed(), one_listed);
    assert_eq!(load("Docker 25, both by digest", &archive), [" a,b,c", " d"]);

    let mut tag_listed = Layout::default();
    let listed = db.add_to(&mut tag_listed);
    tag_listed.add_named("docker.io/library/db:1", listed);
    let archive = docker_25(&both(Value::Null, json!(["db:1"])), tag_listed);
    assert_eq!(load("Docker 25, by tag and by digest", &archive), ["db:1 d", " a,b,c"]);

    let archive = docker_25(&unnamed(), Layout::default());
    assert_eq!(load("Docker 25.0.0, by digest", &archive), [" a,b,c", " d"]);

    // Docker 25.0.0 wrote manifests with the layers in the wrong order.
    let mut reversed_web = Image::with_files(&["a", "b", "c"]);
    reversed_web.layers.reverse();
    let mut reversed = Layout::default();
    for tag in ["1", "2"] {
        let listed = reversed_web.add_to(&mut reversed);
        reversed.add_named(&format!("docker.io/library/web:{tag}"), listed);
    }
    let archive = docker_25(&[(&web, json!(["web:1", "web:2"]))], reversed);
    assert_eq!(load("Docker 25.0.0, by tag", &archive), ["web:1,web:2 a,b,c"]);

    let tags = both(json!(["web:1", "team/web:2"]), json!(["db:1"]));
    let archive = files_only(
        &tags,
        |hex| format!("{hex}.json"),
        |hex| format!("{hex}/layer.tar"),
        <[u8]>::to_vec,
    );
    let expected = ["web:1,team/web:2 a,b,c", "db:1 d"];
    assert_eq!(load("Docker 24 and Bazel's rules_docker", &archive), expected);
}

#[test]
fn archives_of_other_tools_load() {
    let web = Image::with_files(&["a", "b"]);
    let named = |name: &str| [(&web, json!([name]))];
    let plain = <[u8]>::to_vec;

    let path = |hex: &str| format!("blobs/sha256/{hex}");
    let archive = files_only(&named("web:1"), path, path, gzip);
    assert_eq!(load("Bazel's rules_oci", &archive), ["web:1 a,b"]);

    let config = |hex: &str| format!("sha256:{hex}");
    let layer = |hex: &str| format!("{hex}.tar.gz");
    let archive = files_only(&named("ko.local/web:1"), config, layer, gzip);
    assert_eq!(load("ko", &archive), ["ko.local/web:1 a,b"]);

    let config = |hex: &str| format!("{hex}.json");
    let layer = |hex: &str| format!("{hex}.tar");
    let archive = files_only(&named("localhost/web:1"), config, layer, plain);
    assert_eq!(load("podman", &archive), ["localhost/web:1 a,b"]);
    let archive = files_only(&[(&web, json!([]))], config, layer, plain);
    assert_eq!(load("skopeo without a name", &archive), [" a,b"]);

    // A bare tag such as `1` is not a name.
    for (name, expected) in [("localhost/web:1", "localhost/web:1 a,b"), ("1", " a,b")] {
        let mut layout = Layout::default();
        let mut manifest = web.add_to(&mut layout);
        manifest["annotations"] = json!({"org.opencontainers.image.ref.name": name});
        layout.index.push(manifest);
        assert_eq!(load("OCI archives of podman", &layout.build()), [expected]);
    }

    let mut layout = Layout::default();
    let mut manifest = web.add_to(&mut layout);
    manifest["platform"] = json!({"os": "linux", "architecture": web.config["architecture"]});
    let mut attestation = layout.blob(MANIFEST, b"{}".to_vec());
    attestation["platform"] = json!({"os": "unknown", "architecture": "unknown"});
    let index = json!({"schemaVersion": 2, "manifests": [manifest, attestation]});
    let descriptor = layout.blob(INDEX, index.to_string().into_bytes());
    layout.add_named("docker.io/library/web:1", descriptor);
    assert_eq!(load("BuildKit", &layout.build()), ["web:1 a,b"]);
}

/// Loads an archive with one usable image. Returns the names or digests of the skipped ones.
fn skipped(archive: &[u8]) -> Vec<String> {
    let fixture = Fixture::new();
    let mut skipped = Vec::new();
    let mut on_progress = |progress| {
        if let Progress::Skipped { image, reason } = progress {
            assert!(reason.ends_with("only for linux/mips"), "{reason}");
            skipped.push(image);
        }
    };
    let loaded = fixture.store.load(archive, &mut on_progress).unwrap();
    assert_eq!(loaded.len(), 1);
    skipped
}

#[test]
fn images_of_other_platforms_are_skipped_with_a_warning() {
    let web = Image::with_files(&["a"]);
    let mut db = Image::with_files(&["d"]);
    db.config["architecture"] = json!("mips");
    // Each name of the unusable image is reported, except `web:1`, which a usable image has too.
    let mut layout = Layout::default();
    let listed = db.add_to(&mut layout);
    layout.add_named("docker.io/library/listed:1", listed);
    let images = [(&web, json!(["web:1"])), (&db, json!(["db:1", "web:1"]))];
    let archive = docker_25(&images, layout);
    assert_eq!(skipped(&archive), ["listed:1", "db:1"]);

    // A nameless image in both the layout and manifest.json is reported once, by its ID.
    let mut layout = Layout::default();
    let listed = db.add_to(&mut layout);
    layout.index.push(listed);
    let images = [(&web, json!(["web:1"])), (&db, Value::Null)];
    let id = Digest::of(&db.config_bytes()).to_string();
    assert_eq!(skipped(&docker_25(&images, layout)), [id]);

    // Without manifest.json, it is reported by the digest of its manifest.
    let mut layout = Layout::default();
    let usable = web.add_to(&mut layout);
    let listed = db.add_to(&mut layout);
    layout.index.extend([usable, listed.clone()]);
    let digest = listed["digest"].as_str().unwrap();
    assert_eq!(skipped(&layout.build()), [digest]);
}
