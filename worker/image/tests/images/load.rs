//! Loading: archive forms, compressions, platforms, names, and layers that images share.

use std::os::unix::fs::PermissionsExt as _;

use image::{Digest, Error, Loaded, Progress};
use serde_json::json;

use crate::archives::{
    GZIP_LAYER, INDEX, LAYER, Layout, MANIFEST, Tar, ZSTD_LAYER, config, docker_save, gzip,
    oci_layout, zstd,
};
use crate::{Fixture, NO_FORCE, UNUSED};
use failure::chain;

fn base() -> Vec<u8> {
    Tar::new().dir("etc/").file("etc/base", "base").build()
}

fn app() -> Vec<u8> {
    Tar::new().dir("bin/").file("bin/web", "program").build()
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
    let base = base();
    let app = app();
    let mut archive = Layout::default();
    let manifest = archive.manifest(
        &config(&[&base, &app, &top]),
        &[(LAYER, base.clone()), (GZIP_LAYER, gzip(&app)), (ZSTD_LAYER, zstd(&top))],
    );
    let digest = manifest["digest"].as_str().unwrap().to_owned();
    archive.named("docker.io/library/web:1", manifest);
    let archive = archive.build();
    for archive in [archive.clone(), gzip(&archive), zstd(&archive)] {
        let loaded = fixture.load(&archive).unwrap();
        assert_eq!(names(&loaded), [["web:1"]]);
    }
    assert_eq!(read(&fixture, "web:1", "etc/base"), "changed");
    assert_eq!(read(&fixture, &format!("web@{digest}"), "bin/web"), "program");
    assert_eq!(fixture.store.list().len(), 1);

    let details = fixture.store.inspect("web:1").unwrap();
    assert_eq!(details.config.cmd, ["/bin/web"]);
    assert_eq!(details.size_bytes, 4 + 7 + 7, "the sizes of the three files");
    let shown = serde_json::to_value(&details).unwrap();
    assert_eq!(shown["RepoTags"], json!(["web:1"]));
    assert_eq!(shown["RepoDigests"], json!([]), "no registry has it");
    assert_eq!(shown["RootFS"]["Layers"][0], json!(Digest::of(&base)));
    assert_eq!(shown["Os"], "linux");
    assert_eq!(shown["Created"], "2023-11-14T22:13:20Z");
}

#[test]
fn docker_save_archives_load_in_the_old_form_and_the_new() {
    let fixture = Fixture::new();
    let base = base();
    let app = app();
    let old = docker_save(&["web:1", "team/web:2"], &[&base, &app, &base]);
    let first = fixture.load(&old).unwrap();
    assert_eq!(names(&first), [["web:1", "team/web:2"]]);
    assert_eq!(read(&fixture, "web:1", "bin/web"), "program");
    // `base` is in the image twice but listed once, because overlayfs rejects duplicates.
    assert_eq!(fixture.store.layers(&first[0].id).unwrap().len(), 2);

    // The new form is an OCI layout with a manifest.json, which here alone has the name.
    let mut new = Layout::default();
    let layers = [(LAYER, base.clone()), (LAYER, app.clone())];
    let nameless = new.manifest(&config(&[&base, &app]), &layers);
    new.index.push(nameless);
    let path = |blob: &[u8]| format!("blobs/sha256/{}", Digest::of(blob).hex());
    let config_path = path(config(&[&base, &app]).to_string().as_bytes());
    let layer_paths = [path(&base), path(&app)];
    let saved = json!([{"Config": config_path, "RepoTags": ["web:3"], "Layers": layer_paths}]);
    new.extra.push(("manifest.json".to_owned(), saved.to_string().into_bytes()));
    let second = fixture.load(&new.build()).unwrap();
    assert_eq!(names(&second), [["web:3"]]);
    let mut listed = fixture.store.list().into_iter().filter(|image| image.id == second[0].id);
    assert!(!listed.next().unwrap().digests.is_empty(), "it has a manifest");
}

#[test]
fn an_index_gives_the_image_of_this_platform() {
    let fixture = Fixture::new();
    let base = base();
    let app = app();
    let mut archive = Layout::default();
    let mut foreign_config = config(&[&app]);
    foreign_config["architecture"] = json!("mips");
    let mut foreign = archive.manifest(&foreign_config, &[(LAYER, app.clone())]);
    foreign["platform"] = json!({"os": "linux", "architecture": "mips"});
    let mut own = archive.manifest(&config(&[&base]), &[(LAYER, base.clone())]);
    own["platform"] = json!({
        "os": "linux", "architecture": image::Platform::current().architecture,
    });
    let mut attestation = archive.blob(MANIFEST, b"{}".to_vec());
    attestation["annotations"] = json!({"vnd.docker.reference.type": "attestation-manifest"});
    attestation["platform"] = json!({"os": "unknown", "architecture": "unknown"});
    let index = json!({"schemaVersion": 2, "manifests": [foreign, own, attestation]});
    let index = archive.blob(INDEX, index.to_string().into_bytes());
    let index_digest = index["digest"].as_str().unwrap().to_owned();
    archive.named("web", index);
    assert_eq!(names(&fixture.load(&archive.build()).unwrap()), [["web:latest"]]);
    assert_eq!(read(&fixture, "web", "etc/base"), "base");
    // The digest of the index finds the image, whatever the repository is.
    assert!(fixture.store.resolve(&format!("other@{index_digest}")).is_ok());
}

#[test]
fn errors_list_the_platforms_of_an_archive() {
    let fixture = Fixture::new();
    let app = app();
    let mut foreign = config(&[&app]);
    foreign["architecture"] = json!("mips");
    let mut direct = Layout::default();
    let manifest = direct.manifest(&foreign, &[(LAYER, app.clone())]);
    direct.named("web", manifest);
    let mut indexed = Layout::default();
    let mut manifest = indexed.manifest(&foreign, &[(LAYER, app.clone())]);
    manifest["platform"] = json!({"os": "linux", "architecture": "mips", "variant": "v2"});
    let index = json!({"manifests": [manifest]}).to_string();
    let index = indexed.blob(INDEX, index.into_bytes());
    indexed.named("web", index);
    for (archive, platform) in [(direct, "linux/mips"), (indexed, "linux/mips/v2")] {
        let error = fixture.load(&archive.build()).unwrap_err();
        assert!(error.is_other_platform(), "{error:?}");
        assert!(error.to_string().ends_with(platform), "{error}");
    }
}

#[test]
fn annotations_name_images_only_when_they_are_names() {
    let app = app();
    for (annotation, expected) in [("web:7", vec!["web:7"]), ("latest", vec![])] {
        let fixture = Fixture::new();
        let mut archive = Layout::default();
        let mut manifest = archive.manifest(&config(&[&app]), &[(LAYER, app.clone())]);
        manifest["annotations"] = json!({"org.opencontainers.image.ref.name": annotation});
        archive.index.push(manifest);
        assert_eq!(names(&fixture.load(&archive.build()).unwrap()), [expected]);
    }
}

#[test]
fn shared_layers_are_stored_once() {
    let fixture = Fixture::new();
    let base = base();
    let app = app();
    fixture.load(&oci_layout("one", &[&base])).unwrap();
    let mut present = Vec::new();
    let two = oci_layout("two", &[&base, &app]);
    let mut note = |progress| {
        if let Progress::Present { layer } = progress {
            present.push(layer);
        }
    };
    fixture.store.load(&two[..], &mut note).unwrap();
    assert_eq!(present, [Digest::of(&base)]);
    let layers = || std::fs::read_dir(fixture.dir.path().join("store/layers")).unwrap().count();
    assert_eq!(layers(), 2);
    fixture.store.remove("one", NO_FORCE, UNUSED).unwrap();
    assert_eq!(read(&fixture, "two", "etc/base"), "base");
    assert_eq!(layers(), 2);
    fixture.store.remove("two", NO_FORCE, UNUSED).unwrap();
    assert_eq!(layers(), 0);
    let blobs = std::fs::read_dir(fixture.dir.path().join("store/blobs")).unwrap();
    assert_eq!(blobs.count(), 0);
}

#[test]
fn layers_used_by_a_load_are_kept() {
    let fixture = Fixture::new();
    let base = base();
    let app = app();
    fixture.load(&oci_layout("one", &[&base])).unwrap();
    let remove = || fixture.store.remove("one", NO_FORCE, UNUSED);
    let two = oci_layout("two", &[&base, &app]);
    // Removes the only image with `base` as soon as the load has decided to reuse that layer.
    let mut remove_during_load = |progress| {
        if let Progress::Present { .. } = progress {
            remove().unwrap();
        }
    };
    fixture.store.load(&two[..], &mut remove_during_load).unwrap();
    assert_eq!(read(&fixture, "two", "etc/base"), "base");

    // After a failed load, `base` stays while image `one` has it. If that image was removed during
    // the load, `base` is deleted.
    fixture.load(&oci_layout("one", &[&base])).unwrap();
    fixture.store.remove("two", NO_FORCE, UNUSED).unwrap();
    let before = fixture.store_paths();
    let mut invalid = Layout::default();
    let wrong_config = config(&[&base, b"something else"]);
    let manifest = invalid.manifest(&wrong_config, &[(LAYER, base.clone()), (LAYER, app.clone())]);
    invalid.named("two", manifest);
    let invalid = invalid.build();
    assert!(fixture.load(&invalid).is_err());
    assert_eq!(fixture.store_paths(), before);
    assert!(fixture.store.load(&invalid[..], &mut remove_during_load).is_err());
    let layers = std::fs::read_dir(fixture.dir.path().join("store/layers")).unwrap();
    assert_eq!(layers.count(), 0);
}

#[test]
fn concurrent_loads_and_removals_leave_complete_images() {
    let fixture = Fixture::new();
    let base = base();
    let app = app();
    let one = oci_layout("one", &[&base]);
    let two = oci_layout("two", &[&base, &app]);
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
    let tmp = std::fs::read_dir(fixture.dir.path().join("store/tmp")).unwrap();
    assert_eq!(tmp.count(), 0);
}

#[test]
fn names_move_to_the_latest_image() {
    let fixture = Fixture::new();
    let first = fixture.load(&oci_layout("web", &[&base()])).unwrap();
    let second = fixture.load(&oci_layout("web", &[&app()])).unwrap();
    assert_ne!(first[0].id, second[0].id);
    assert_eq!(fixture.store.resolve("web").unwrap(), second[0].id);
    assert_eq!(fixture.store.list().len(), 2, "the first one stays, without a name");
    // Within one archive, the last image gets the name.
    let mut both = Layout::default();
    both.image("x", &[&base()]);
    both.image("x", &[&app()]);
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
    let app = app();
    let encrypted = {
        let mut archive = Layout::default();
        let media_type = format!("{GZIP_LAYER}+encrypted");
        let manifest = archive.manifest(&config(&[&app]), &[(media_type.as_str(), app.clone())]);
        archive.named("web", manifest);
        archive.build()
    };
    let chart = {
        let mut archive = Layout::default();
        let config = archive.blob("application/vnd.cncf.helm.config.v1+json", b"{}".to_vec());
        let manifest = json!({"config": config, "layers": []}).to_string();
        let manifest = archive.blob(MANIFEST, manifest.into_bytes());
        archive.named("chart", manifest);
        archive.build()
    };
    let artifact = {
        let mut archive = Layout::default();
        let blob = archive.blob("text/plain", b"hello".to_vec());
        archive.named("text", blob);
        archive.build()
    };
    for (archive, media_type) in
        [(encrypted, "tar+gzip+encrypted"), (chart, "helm.config"), (artifact, "text/plain")]
    {
        let error = fixture.load(&archive).unwrap_err();
        assert!(matches!(error, Error::Manifest(_)), "{error:?}");
        assert!(error.to_string().contains(media_type), "{error}");
    }
}
