//! Loading: archive forms, compressions, platforms, names, and layers that images share.

use std::os::unix::fs::PermissionsExt as _;
use std::sync::LazyLock;

use failure::chain;
use image::{Digest, Error, Loaded, Progress};
use serde_json::json;

use crate::archives::{
    GZIP_LAYER, INDEX, LAYER, Layout, MANIFEST, Tar, ZSTD_LAYER, config, docker_save, gzip,
    oci_layout, web_layout, zstd,
};
use crate::{Fixture, NO_FORCE, STORE, UNUSED};

static BASE: LazyLock<Vec<u8>> = LazyLock::new(|| layer_with("etc/", "etc/base", "base"));
static APP: LazyLock<Vec<u8>> = LazyLock::new(|| layer_with("bin/", "bin/web", "program"));

fn layer_with(dir: &str, file: &str, content: &str) -> Vec<u8> {
    Tar::new().dir(dir).file(file, content).build()
}

fn count_entries(fixture: &Fixture, dir: &str) -> usize {
    std::fs::read_dir(fixture.dir.path().join(STORE).join(dir)).unwrap().count()
}

fn names(loaded: &[Loaded]) -> Vec<Vec<String>> {
    loaded.iter().map(|image| image.names.iter().map(ToString::to_string).collect()).collect()
}

/// Reads a file of the image `name` from the topmost layer that has it.
fn read(fixture: &Fixture, name: &str, path: &str) -> String {
    let id = fixture.store.resolve(name).unwrap();
    let layers = fixture.store.layers(&id).unwrap();
    let found = layers.iter().find_map(|dir| std::fs::read_to_string(dir.join(path)).ok());
    found.unwrap_or_else(|| panic!("{path} is in none of {layers:?}"))
}

#[test]
fn a_layout_loads_with_layers_of_every_compression() {
    let fixture = Fixture::new();
    let top = Tar::new().file("etc/base", "changed").build();
    let mut layout = Layout::default();
    let manifest = layout.manifest(
        &config(&[&BASE, &APP, &top]),
        &[(LAYER, BASE.clone()), (GZIP_LAYER, gzip(&APP)), (ZSTD_LAYER, zstd(&top))],
    );
    let digest = manifest["digest"].as_str().unwrap().to_owned();
    layout.add_named("docker.io/library/web:1", manifest);
    let plain = layout.build();
    for archive in [plain.clone(), gzip(&plain), zstd(&plain)] {
        let loaded = fixture.load(&archive).unwrap();
        assert_eq!(names(&loaded), [["web:1"]]);
    }
    assert_eq!(read(&fixture, "web:1", "etc/base"), "changed");
    assert_eq!(read(&fixture, &format!("web@{digest}"), "bin/web"), "program");
    assert_eq!(fixture.store.list().len(), 1);

    // The command and the date are those that `config` gives to every image.
    let details = fixture.store.inspect("web:1").unwrap();
    assert_eq!(details.config.cmd, ["/bin/web"]);
    assert_eq!(details.size_bytes, 4 + 7 + 7, "the sizes of the three files");
    let shown = serde_json::to_value(&details).unwrap();
    assert_eq!(shown["RepoTags"], json!(["web:1"]));
    assert_eq!(shown["RepoDigests"], json!([]), "no registry has it");
    assert_eq!(shown["RootFS"]["Layers"][0], json!(Digest::of(&BASE)));
    assert_eq!(shown["Os"], "linux");
    assert_eq!(shown["Created"], "2023-11-14T22:13:20Z");
}

#[test]
fn docker_save_archives_load_in_the_old_form_and_the_new() {
    let fixture = Fixture::new();
    let old = docker_save(&["web:1", "team/web:2"], &[&BASE, &APP, &BASE]);
    let first = fixture.load(&old).unwrap();
    assert_eq!(names(&first), [["web:1", "team/web:2"]]);
    assert_eq!(read(&fixture, "web:1", "bin/web"), "program");
    // `BASE` is in the image twice but listed once, because overlayfs rejects duplicates.
    assert_eq!(fixture.store.layers(&first[0].id).unwrap().len(), 2);

    // The new form is an OCI layout with a manifest.json. Here, only the latter names the image.
    let mut new = Layout::default();
    let layers = [(LAYER, BASE.clone()), (LAYER, APP.clone())];
    let nameless = new.manifest(&config(&[&BASE, &APP]), &layers);
    new.index.push(nameless);
    let path = |blob: &[u8]| format!("blobs/sha256/{}", Digest::of(blob).hex());
    let config_path = path(config(&[&BASE, &APP]).to_string().as_bytes());
    let layer_paths = [path(&BASE), path(&APP)];
    let saved = json!([{"Config": config_path, "RepoTags": ["web:3"], "Layers": layer_paths}]);
    new.extra.push(("manifest.json".to_owned(), saved.to_string().into_bytes()));
    let second = fixture.load(&new.build()).unwrap();
    assert_eq!(names(&second), [["web:3"]]);
    let listed = fixture.store.list().into_iter().find(|image| image.id == second[0].id);
    assert!(!listed.unwrap().digests.is_empty(), "it has a manifest");
}

#[test]
fn an_index_gives_the_image_of_this_platform() {
    let fixture = Fixture::new();
    let mut layout = Layout::default();
    let mut foreign_config = config(&[&APP]);
    foreign_config["architecture"] = json!("mips");
    let mut foreign = layout.manifest(&foreign_config, &[(LAYER, APP.clone())]);
    foreign["platform"] = json!({"os": "linux", "architecture": "mips"});
    let mut own = layout.manifest(&config(&[&BASE]), &[(LAYER, BASE.clone())]);
    own["platform"] = json!({
        "os": "linux", "architecture": image::Platform::current().architecture,
    });
    let mut attestation = layout.blob(MANIFEST, b"{}".to_vec());
    attestation["annotations"] = json!({"vnd.docker.reference.type": "attestation-manifest"});
    attestation["platform"] = json!({"os": "unknown", "architecture": "unknown"});
    let index = json!({"schemaVersion": 2, "manifests": [foreign, own, attestation]});
    let descriptor = layout.blob(INDEX, index.to_string().into_bytes());
    let index_digest = descriptor["digest"].as_str().unwrap().to_owned();
    layout.add_named("web", descriptor);
    assert_eq!(names(&fixture.load(&layout.build()).unwrap()), [["web:latest"]]);
    assert_eq!(read(&fixture, "web", "etc/base"), "base");
    // The digest of the index finds the image, whatever the repository is.
    assert!(fixture.store.resolve(&format!("other@{index_digest}")).is_ok());
}

#[test]
fn errors_list_the_platforms_of_an_archive() {
    let fixture = Fixture::new();
    let mut foreign_config = config(&[&APP]);
    foreign_config["architecture"] = json!("mips");
    let direct = web_layout(&foreign_config, &[(LAYER, APP.clone())]);
    let mut indexed = Layout::default();
    let mut manifest = indexed.manifest(&foreign_config, &[(LAYER, APP.clone())]);
    manifest["platform"] = json!({"os": "linux", "architecture": "mips", "variant": "v2"});
    let index = json!({"manifests": [manifest]}).to_string();
    let descriptor = indexed.blob(INDEX, index.into_bytes());
    indexed.add_named("web", descriptor);
    for (archive, platform) in [(direct, "linux/mips"), (indexed.build(), "linux/mips/v2")] {
        let error = fixture.load(&archive).unwrap_err();
        assert!(error.is_other_platform(), "{error:?}");
        assert!(error.to_string().ends_with(platform), "{error}");
    }
}

#[test]
fn annotations_name_images_only_when_they_are_names() {
    // A bare tag such as `latest` lacks the repository.
    for (annotation, expected) in [("web:7", vec!["web:7"]), ("latest", vec![])] {
        let fixture = Fixture::new();
        let mut layout = Layout::default();
        let mut manifest = layout.manifest(&config(&[&APP]), &[(LAYER, APP.clone())]);
        manifest["annotations"] = json!({"org.opencontainers.image.ref.name": annotation});
        layout.index.push(manifest);
        assert_eq!(names(&fixture.load(&layout.build()).unwrap()), [expected]);
    }
}

#[test]
fn shared_layers_are_stored_once() {
    let fixture = Fixture::new();
    fixture.load(&oci_layout("one", &[&BASE])).unwrap();
    let mut present = Vec::new();
    let two = oci_layout("two", &[&BASE, &APP]);
    let mut collect_present = |progress| {
        if let Progress::Present { layer } = progress {
            present.push(layer);
        }
    };
    fixture.store.load(&two[..], &mut collect_present).unwrap();
    assert_eq!(present, [Digest::of(&BASE)]);
    let layers = || count_entries(&fixture, "layers");
    assert_eq!(layers(), 2);
    fixture.store.remove("one", NO_FORCE, UNUSED).unwrap();
    assert_eq!(read(&fixture, "two", "etc/base"), "base");
    assert_eq!(layers(), 2);
    fixture.store.remove("two", NO_FORCE, UNUSED).unwrap();
    assert_eq!(layers(), 0);
    assert_eq!(count_entries(&fixture, "blobs"), 0);
}

#[test]
fn layers_used_by_a_load_are_kept() {
    let fixture = Fixture::new();
    fixture.load(&oci_layout("one", &[&BASE])).unwrap();
    let remove = || fixture.store.remove("one", NO_FORCE, UNUSED);
    let two = oci_layout("two", &[&BASE, &APP]);
    // Removes the only image with `BASE` as soon as the load has decided to reuse that layer.
    let mut remove_during_load = |progress| {
        if let Progress::Present { .. } = progress {
            remove().unwrap();
        }
    };
    fixture.store.load(&two[..], &mut remove_during_load).unwrap();
    assert_eq!(read(&fixture, "two", "etc/base"), "base");

    // After a failed load, `BASE` stays while image `one` has it. If that image was removed during
    // the load, `BASE` is deleted.
    fixture.load(&oci_layout("one", &[&BASE])).unwrap();
    fixture.store.remove("two", NO_FORCE, UNUSED).unwrap();
    let before = fixture.store_paths();
    let wrong_config = config(&[&BASE, b"something else"]);
    let invalid = web_layout(&wrong_config, &[(LAYER, BASE.clone()), (LAYER, APP.clone())]);
    assert!(fixture.load(&invalid).is_err());
    assert_eq!(fixture.store_paths(), before);
    assert!(fixture.store.load(&invalid[..], &mut remove_during_load).is_err());
    assert_eq!(count_entries(&fixture, "layers"), 0);
}

#[test]
fn concurrent_loads_and_removals_leave_complete_images() {
    let fixture = Fixture::new();
    let one = oci_layout("one", &[&BASE]);
    let two = oci_layout("two", &[&BASE, &APP]);
    // The numbers of threads and rounds only need to make the operations overlap.
    std::thread::scope(|scope| {
        for archive in [&one, &two] {
            for _thread in 0..2 {
                scope.spawn(|| {
                    for _round in 0..10 {
                        fixture.load(archive).unwrap();
                    }
                });
            }
        }
        scope.spawn(|| {
            for _round in 0..30 {
                match fixture.store.remove("one", NO_FORCE, UNUSED) {
                    Ok(_) | Err(Error::UnknownImage { .. }) => {}
                    Err(error) => panic!("{}", chain(&error)),
                }
            }
        });
    });
    fixture.load(&one).unwrap();
    assert_eq!(read(&fixture, "one", "etc/base"), "base");
    assert_eq!(read(&fixture, "two", "bin/web"), "program");
    assert_eq!(count_entries(&fixture, "tmp"), 0);
}

#[test]
fn names_move_to_the_latest_image() {
    let fixture = Fixture::new();
    let first = fixture.load(&oci_layout("web", &[&BASE])).unwrap();
    let second = fixture.load(&oci_layout("web", &[&APP])).unwrap();
    assert_ne!(first[0].id, second[0].id);
    assert_eq!(fixture.store.resolve("web").unwrap(), second[0].id);
    assert_eq!(fixture.store.list().len(), 2, "the first one stays, without a name");
    // Within one archive, the last image gets the name.
    let mut both = Layout::default();
    both.image("x", &[&BASE]);
    both.image("x", &[&APP]);
    let loaded = fixture.load(&both.build()).unwrap();
    assert_eq!(names(&loaded), [vec![], vec!["x:latest"]]);
}

#[test]
fn an_image_without_layers_has_an_empty_directory() {
    let fixture = Fixture::new();
    let loaded = fixture.load(&oci_layout("scratch-like", &[])).unwrap();
    let layers = fixture.store.layers(&loaded[0].id).unwrap();
    assert_eq!(layers.len(), 1);
    assert_eq!(std::fs::read_dir(&layers[0]).unwrap().count(), 0);
    let mode = layers[0].metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o755);
}

#[test]
fn other_media_types_are_refused_by_name() {
    let fixture = Fixture::new();
    let encrypted_type = format!("{GZIP_LAYER}+encrypted");
    let encrypted = web_layout(&config(&[&APP]), &[(encrypted_type.as_str(), APP.clone())]);
    let chart = {
        let mut layout = Layout::default();
        let helm_config = layout.blob("application/vnd.cncf.helm.config.v1+json", b"{}".to_vec());
        let manifest = json!({"config": helm_config, "layers": []}).to_string();
        let descriptor = layout.blob(MANIFEST, manifest.into_bytes());
        layout.add_named("chart", descriptor);
        layout.build()
    };
    let artifact = {
        let mut layout = Layout::default();
        let blob = layout.blob("text/plain", b"hello".to_vec());
        layout.add_named("text", blob);
        layout.build()
    };
    for (archive, media_type) in
        [(encrypted, "tar+gzip+encrypted"), (chart, "helm.config"), (artifact, "text/plain")]
    {
        let error = fixture.load(&archive).unwrap_err();
        assert!(matches!(error, Error::Manifest(_)), "{error:?}");
        assert!(error.to_string().contains(media_type), "{error}");
    }
}
