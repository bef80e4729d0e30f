//! Archives of `docker save` and other tools, reduced to their structure.

use serde_json::{Value, json};
use tar::EntryType;

use crate::Fixture;
use crate::archives::{INDEX, LAYER, Layout, MANIFEST, Tar, config, gzip};
use failure::chain;
use image::{Digest, Progress};

/// An image with one file per layer.
struct Image {
    config: Value,
    layers: Vec<Vec<u8>>,
}

fn image(files: &[&str]) -> Image {
    let layer = |name: &&str| Tar::new().file(name, name).build();
    let layers: Vec<Vec<u8>> = files.iter().map(layer).collect();
    let slices: Vec<&[u8]> = layers.iter().map(Vec::as_slice).collect();
    let config = config(&slices);
    Image { config, layers }
}

impl Image {
    fn config_bytes(&self) -> Vec<u8> {
        self.config.to_string().into_bytes()
    }

    /// Adds the image to a layout, and returns its descriptor.
    fn add_to(&self, layout: &mut Layout) -> Value {
        let layers: Vec<_> = self.layers.iter().map(|layer| (LAYER, layer.clone())).collect();
        layout.manifest(&self.config, &layers)
    }

    /// Like [`Self::add_to`], with the layers in reverse order.
    fn add_reversed_to(&self, layout: &mut Layout) -> Value {
        let layers: Vec<_> = self.layers.iter().rev().map(|layer| (LAYER, layer.clone())).collect();
        layout.manifest(&self.config, &layers)
    }
}

fn hex(bytes: &[u8]) -> String {
    Digest::of(bytes).hex()
}

fn blob_path(bytes: &[u8]) -> String {
    format!("blobs/sha256/{}", hex(bytes))
}

/// An entry of manifest.json.
fn saved(config: String, tags: &Value, layers: Vec<String>) -> Value {
    json!({"Config": config, "RepoTags": tags, "Layers": layers})
}

/// An archive as Docker writes it since release 25. manifest.json lists `images` with their tags,
/// but index.json only has the entries that `layout` already contains.
fn docker_25(images: &[(&Image, Value)], mut layout: Layout) -> Vec<u8> {
    let entries = images.iter().map(|(image, tags)| {
        image.add_to(&mut layout);
        let layers = image.layers.iter().map(|layer| blob_path(layer));
        saved(blob_path(&image.config_bytes()), tags, layers.collect())
    });
    let manifest = Value::from(entries.collect::<Vec<_>>()).to_string();
    let extra = ("manifest.json".to_owned(), manifest.into_bytes());
    layout.extra.push(extra);
    layout.build()
}

/// An archive without an OCI layout. The functions derive file names from a digest's hex digits.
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
        tar = tar.with(&config, EntryType::Regular, &image.config_bytes(), |_| {});
        let mut layers = Vec::new();
        for layer in &image.layers {
            let path = layer_name(&hex(layer));
            tar = tar.with(&path, EntryType::Regular, &compress(layer), |_| {});
            layers.push(path);
        }
        entries.push(saved(config, tags, layers));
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
    let line = |image: &image::Loaded| {
        let names: Vec<_> = image.names.iter().map(ToString::to_string).collect();
        let layers = fixture.store.layers(&image.id).unwrap();
        let files: Vec<_> = layers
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
    let web = image(&["a", "b", "c"]);
    let db = image(&["d"]);
    let both = |web_tags: Value, db_tags: Value| [(&web, web_tags), (&db, db_tags)];
    let unnamed = || both(Value::Null, Value::Null);

    // In the first three archives, index.json lacks images that manifest.json lists without tags.
    let mut one_listed = Layout::default();
    let listed = web.add_to(&mut one_listed);
    one_listed.index.push(listed);
    let archive = docker_25(&unnamed(), one_listed);
    assert_eq!(load("two digests", &archive), [" a,b,c", " d"]);

    let mut tag_listed = Layout::default();
    let listed = db.add_to(&mut tag_listed);
    tag_listed.named("docker.io/library/db:1", listed);
    let archive = docker_25(&both(Value::Null, json!(["db:1"])), tag_listed);
    assert_eq!(load("tag and digest", &archive), ["db:1 d", " a,b,c"]);

    let archive = docker_25(&unnamed(), Layout::default());
    assert_eq!(load("25.0.0 by digest", &archive), [" a,b,c", " d"]);

    // Docker 25.0.0 wrote manifests with the layers in the wrong order.
    let mut reversed = Layout::default();
    for tag in ["1", "2"] {
        let listed = web.add_reversed_to(&mut reversed);
        reversed.named(&format!("docker.io/library/web:{tag}"), listed);
    }
    let archive = docker_25(&[(&web, json!(["web:1", "web:2"]))], reversed);
    assert_eq!(load("25.0.0 by tag", &archive), ["web:1,web:2 a,b,c"]);

    let tags = both(json!(["web:1", "team/web:2"]), json!(["db:1"]));
    let archive = files_only(
        &tags,
        |hex| format!("{hex}.json"),
        |hex| format!("{hex}/layer.tar"),
        <[u8]>::to_vec,
    );
    let expected = ["web:1,team/web:2 a,b,c", "db:1 d"];
    assert_eq!(load("24 and Bazel's rules_docker", &archive), expected);
}

#[test]
fn archives_of_other_tools_load() {
    let web = image(&["a", "b"]);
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
    let index = layout.blob(INDEX, index.to_string().into_bytes());
    layout.named("docker.io/library/web:1", index);
    assert_eq!(load("BuildKit", &layout.build()), ["web:1 a,b"]);
}

/// Loads an archive with one usable image. Returns the names or digests of the skipped ones.
fn skipped(archive: &[u8]) -> Vec<String> {
    let fixture = Fixture::new();
    let mut skipped = Vec::new();
    let mut note = |step| {
        if let Progress::Skipped { image, reason } = step {
            assert!(reason.ends_with("only for linux/mips"), "{reason}");
            skipped.push(image);
        }
    };
    let loaded = fixture.store.load(archive, &mut note).unwrap();
    assert_eq!(loaded.len(), 1);
    skipped
}

#[test]
fn images_of_other_platforms_are_skipped_with_a_warning() {
    let web = image(&["a"]);
    let mut db = image(&["d"]);
    db.config["architecture"] = json!("mips");
    // Each name of the unusable image is reported, except `web:1`, which a usable image has too.
    let mut layout = Layout::default();
    let listed = db.add_to(&mut layout);
    layout.named("docker.io/library/listed:1", listed);
    let images = [(&web, json!(["web:1"])), (&db, json!(["db:1", "web:1"]))];
    let archive = docker_25(&images, layout);
    assert_eq!(skipped(&archive), ["listed:1", "db:1"]);

    // A nameless image in both the layout and manifest.json is reported once, by its ID.
    let mut layout = Layout::default();
    let listed = db.add_to(&mut layout);
    layout.index.push(listed);
    let images = [(&web, json!(["web:1"])), (&db, json!(null))];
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
