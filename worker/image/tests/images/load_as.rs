//! Loading under a given name, by operators and by deployers.

use image::{Digest, Error, LoadedAs, Sender};

use crate::archives::{LAYER, Layout, Tar, config, docker_save, oci_layout, web_layout};
use crate::{Fixture, ignore_progress};

const NAME: &str = "localhost/shop/web:latest";

fn layer(content: &str) -> Vec<u8> {
    Tar::new().file("file", content).build()
}

fn load_as(fixture: &Fixture, archive: &[u8], sender: Sender) -> Result<LoadedAs, Error> {
    fixture.store.load_as(archive, NAME.parse().unwrap(), sender, &mut ignore_progress)
}

/// A layout whose image has this layer, but whose file for it is another one, or missing.
fn with_file(layer: &[u8], file: Option<Vec<u8>>) -> Vec<u8> {
    let mut layout = Layout::default();
    layout.image("web", &[layer]);
    let hex = Digest::of(layer).hex();
    layout.blobs.remove(&hex);
    layout.blobs.extend(file.map(|bytes| (hex, bytes)));
    layout.build()
}

#[test]
fn the_given_name_replaces_all_names_of_an_archive() {
    let files = layer("a");
    let mut two_names = Layout::default();
    two_names.image("web:1", &[&files]);
    two_names.image("web:2", &[&files]);
    let source = Fixture::new();
    let pinned = load_as(&source, &oci_layout("web", &[&files]), Sender::Operator).unwrap().name;
    let mut backup = Vec::new();
    source.store.save_exact(&[pinned], &mut backup).unwrap();
    for archive in [two_names.build(), docker_save(&["web:1", "db:1"], &[&files, &files]), backup] {
        for sender in [Sender::Operator, Sender::Deployer] {
            let fixture = Fixture::new();
            let loaded = load_as(&fixture, &archive, sender).unwrap();
            let [image] = fixture.store.list().try_into().unwrap();
            assert_eq!(image.names, [NAME.parse().unwrap()]);
            assert_eq!(image.repo_digests, []);
            assert_eq!(loaded.name.to_string(), format!("{NAME}@{}", image.digests[0]));
        }
    }
}

#[test]
fn refused_archives_leave_no_file_and_move_no_tag() {
    let fixture = Fixture::new();
    let first = load_as(&fixture, &oci_layout("web", &[&layer("old")]), Sender::Deployer).unwrap();
    let before = fixture.store_paths();
    let files = layer("new");
    let mut two_images = Layout::default();
    two_images.image("web", &[&files]);
    two_images.image("db", &[&layer("db")]);
    let mut foreign = config(&[&files]);
    foreign["architecture"] = "s390x".into();
    let complete = oci_layout("web", &[&files]);
    for (archive, expected) in [
        (two_images.build(), "contains 2 images"),
        (web_layout(&foreign, &[(LAYER, files.clone())]), "only for linux/s390x"),
        (with_file(&files, Some(layer("bad"))), "wrong digest"),
        (with_file(&files, None), "does not contain it"),
        (complete[..complete.len() - 1024].to_vec(), "truncated"),
    ] {
        for sender in [Sender::Operator, Sender::Deployer] {
            let error = load_as(&fixture, &archive, sender).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
            assert_eq!(fixture.store_paths(), before);
            assert_eq!(fixture.store.resolve(NAME).unwrap(), first.id);
        }
    }
}

#[test]
fn only_operators_may_omit_layers_that_the_node_has() {
    let fixture = Fixture::new();
    let private = layer("private");
    let id = fixture.load(&oci_layout("private", &[&private])).unwrap()[0].id;
    let before = fixture.store_paths();
    let mut only_index = Layout::default();
    only_index.image("private", &[&private]);
    only_index.blobs.clear();
    let without_layer = with_file(&private, None);
    let saved_without_layer = Tar::new()
        .file("c.json", &config(&[&private]).to_string())
        .file("manifest.json", r#"[{"Config": "c.json", "Layers": ["layer.tar"]}]"#)
        .build();
    for (archive, expected) in [
        (&only_index.build(), "refers to the manifest"),
        (&without_layer, "refers to the layer"),
        (&saved_without_layer, "refers to the layer"),
        (&web_layout(&config(&[&private]), &[(LAYER, layer("other"))]), "wrong digest"),
    ] {
        let error = load_as(&fixture, archive, Sender::Deployer).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
        assert_eq!(fixture.store_paths(), before);
        assert!(fixture.store.resolve(NAME).is_err());
    }
    for archive in [without_layer, saved_without_layer] {
        assert_eq!(load_as(&fixture, &archive, Sender::Operator).unwrap().id, id);
        assert_eq!(fixture.load(&archive).unwrap()[0].id, id);
    }
    let complete = oci_layout("web", &[&private]);
    assert_eq!(load_as(&fixture, &complete, Sender::Deployer).unwrap().id, id);
}
