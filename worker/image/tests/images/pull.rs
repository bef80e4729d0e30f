//! Images that arrive layer by layer, from a registry or another node, and their later life:
//! removal when unused, exact archives (for backups), and copies that the managers want kept.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::time::{Duration, SystemTime};

use failure::chain;
use image::{Digest, Documents, Error, LayerSource, MissingLayer, Pull};
use serde_json::json;

use crate::archives::{CONFIG, GZIP_LAYER, Tar, ZSTD_LAYER, config, gzip, zstd};
use crate::{Fixture, ignore_progress};

const DAY: Duration = Duration::from_secs(24 * 3600);
const NO_WAIT: Duration = Duration::ZERO;

/// An image with two layers as a registry has it.
struct Remote {
    documents: Documents,
    layers: Vec<Vec<u8>>,
}

impl Remote {
    fn new() -> Self {
        let base = Tar::new().dir("etc/").file("etc/base", "base").build();
        let app = Tar::new().dir("bin/").file("bin/web", "program").build();
        let config_bytes = config(&[&base, &app]).to_string().into_bytes();
        let layers = vec![gzip(&base), zstd(&app)];
        let descriptor = |media_type: &str, bytes: &[u8]| {
            let digest = Digest::of(bytes);
            json!({"mediaType": media_type, "digest": digest, "size": bytes.len()})
        };
        let manifest = json!({
            "schemaVersion": 2,
            "config": descriptor(CONFIG, &config_bytes),
            "layers": [descriptor(GZIP_LAYER, &layers[0]), descriptor(ZSTD_LAYER, &layers[1])],
        });
        let manifests = vec![manifest.to_string().into_bytes()];
        Self { documents: Documents { manifests, config: config_bytes }, layers }
    }

    fn pull(&self, fixture: &Fixture) -> Pull {
        let name = "web:1".parse().unwrap();
        fixture.store.pull(self.documents.clone(), Some(&name)).unwrap()
    }

    fn bytes(&self, layer: &MissingLayer) -> &[u8] {
        self.layers.iter().find(|bytes| Digest::of(bytes) == layer.descriptor.digest).unwrap()
    }

    fn receive(&self, pull: &Pull, layer: &MissingLayer) -> Result<(), Error> {
        pull.receive(layer, LayerSource::Registry, self.bytes(layer), &mut ignore_progress)
    }
}

#[test]
fn a_pulled_image_is_stored_and_can_be_passed_on() {
    let remote = Remote::new();
    let fixture = Fixture::new();
    let pull = remote.pull(&fixture);
    for layer in pull.missing() {
        remote.receive(&pull, &layer).unwrap();
    }
    let id = pull.finish().unwrap();
    assert_eq!(fixture.store.resolve("web:1").unwrap(), id);
    let top_first = fixture.store.layers(&id).unwrap();
    assert!(top_first[0].join("bin/web").exists() && top_first[1].join("etc/base").exists());

    let digest = Digest::of(&remote.documents.manifests[0]);
    // A new tag adds no repo digest: only the repository `web` is known to have the image.
    let other = "other:1".parse().unwrap();
    fixture.store.tag("web:1", other).unwrap();
    let repo_digests = fixture.store.inspect("other:1").unwrap().digests;
    assert_eq!(repo_digests, [format!("web@{digest}").parse().unwrap()]);
    let documents = fixture.store.documents(digest, NO_WAIT).unwrap();
    assert_eq!(documents.as_deref(), Some(&remote.documents));
    // Another node gets the same archives that the registry has sent.
    let second_node = remote.pull(&Fixture::new());
    for layer in second_node.missing() {
        let stored = fixture.store.open_layer(layer.diff_id, NO_WAIT).unwrap();
        let mut bytes = Vec::new();
        stored.expect("the store has it").read_to_end(&mut bytes).unwrap();
        assert_eq!(bytes, remote.bytes(&layer));
    }
    assert!(remote.pull(&fixture).missing().is_empty());
}

#[test]
fn an_interrupted_pull_continues_after_a_restart() {
    let remote = Remote::new();
    let fixture = Fixture::new();
    let pull = remote.pull(&fixture);
    let layers = pull.missing();
    remote.receive(&pull, &layers[1]).unwrap();
    let truncated = &remote.bytes(&layers[0])[..20]; // Just after the header of gzip.
    let result = pull.receive(&layers[0], LayerSource::Registry, truncated, &mut ignore_progress);
    assert!(matches!(result, Err(Error::Truncated { .. })), "{result:?}");
    // The pull would keep the store locked.
    drop(pull);
    let fixture = fixture.restart();
    assert!(fixture.store.list().is_empty());
    let pull = remote.pull(&fixture);
    assert_eq!(pull.missing(), layers[..1]);
    remote.receive(&pull, &layers[0]).unwrap();
    pull.finish().unwrap();
    assert_eq!(fixture.store.list().len(), 1);
}

#[test]
fn invalid_images_leave_no_files() {
    let remote = Remote::new();
    let fixture = Fixture::new();
    let before = fixture.store_paths();
    let pull = remote.pull(&fixture);
    let layers = pull.missing();
    remote.receive(&pull, &layers[0]).unwrap();
    // The other layer is a valid archive, but has the wrong size or digest for the manifest. A node
    // may send another archive, so only the digest of the uncompressed layer counts for it.
    let other = remote.bytes(&layers[0]);
    let error =
        pull.receive(&layers[1], LayerSource::Registry, other, &mut ignore_progress).unwrap_err();
    assert!(chain(&error).contains("wrong"), "{}", chain(&error));
    let result = pull.receive(&layers[1], LayerSource::Node, other, &mut ignore_progress);
    assert!(matches!(result, Err(Error::DigestMismatch { .. })));
    pull.discard();
    drop(pull);
    assert_eq!(fixture.store_paths(), before);
}

#[test]
fn documents_must_belong_together() {
    let remote = Remote::new();
    let fixture = Fixture::new();
    let mut other_config = remote.documents.clone();
    other_config.config = b"{}".to_vec();
    // If this were accepted, the image would get the digest of another image, which may be signed.
    let mut extra_manifest = remote.documents;
    extra_manifest.manifests.push(b"the manifest of another image".to_vec());
    for documents in [other_config, extra_manifest] {
        let error = fixture.store.pull(documents, None).map(drop).unwrap_err();
        assert!(matches!(error, Error::Inconsistent { .. }), "{error:?}");
    }
}

#[test]
fn the_longest_unused_images_are_removed_first() {
    let fixture = Fixture::new();
    let load = |name: &str, days_unused: u32| {
        let layer = Tar::new().file(name, name).build();
        let archive = crate::archives::oci_layout(name, &[&layer]);
        let id = fixture.load(&archive).unwrap()[0].id;
        // The store records the last use as the modification time of the configuration.
        let path = fixture.dir.path().join("store/blobs").join(id.0.hex());
        let since_epoch = Duration::from_nanos(types::Timestamp::now().0);
        let used = SystemTime::UNIX_EPOCH + since_epoch - DAY * days_unused;
        std::fs::File::open(path).unwrap().set_modified(used).unwrap();
        id
    };
    let ids = [load("a", 9), load("b", 8), load("c", 7), load("d", 0)];
    let store = &fixture.store;
    let listed = store.by_last_use();
    assert_eq!(listed.iter().map(|usage| usage.image.id).collect::<Vec<_>>(), ids);
    assert!(listed.iter().all(|usage| !usage.is_download && !usage.was_deployed));
    // A container uses the first image, and the second is used after the list was made.
    store.touch(&ids[1]);
    let remove = |index: usize| store.remove_unused(&listed[index], &|id| *id == ids[0]).unwrap();
    assert_eq!([0, 1, 2].map(remove), [false, false, true]);
    assert_eq!(store.count(), 3);
}

#[test]
fn the_copy_of_a_build_does_not_count_as_a_download() {
    let remote = Remote::new();
    let fixture = Fixture::new();
    let store = &fixture.store;
    let name = copy_from_node(&remote, &fixture);
    let origin = || store.by_last_use().pop().map(|usage| (usage.is_download, usage.was_deployed));
    assert_eq!(origin(), Some((true, false)));
    store.set_kept(&BTreeSet::from([Digest::of(&remote.documents.manifests[0])])).unwrap();
    store.set_kept(&BTreeSet::new()).unwrap();
    assert_eq!(origin(), Some((false, true)));
    store.tag(&name.to_string(), "mine:1".parse().unwrap()).unwrap();
    assert_eq!(origin(), Some((false, false)), "a user wants it");
}

/// Receives the image from a node that has the same layers uncompressed. Returns its name with the
/// digest and without a tag.
fn copy_from_node(remote: &Remote, fixture: &Fixture) -> image::Reference {
    let digest = Digest::of(&remote.documents.manifests[0]);
    let name: image::Reference = format!("web@{digest}").parse().unwrap();
    let pull = fixture.store.pull(remote.documents.clone(), Some(&name)).unwrap();
    for layer in pull.missing() {
        let mut plain = Vec::new();
        let mut archive = image::decompress(remote.bytes(&layer)).unwrap();
        archive.read_to_end(&mut plain).unwrap();
        pull.receive(&layer, LayerSource::Node, &plain[..], &mut ignore_progress).unwrap();
    }
    pull.finish().unwrap();
    name
}

#[test]
fn exact_archives_keep_digests_and_signatures() {
    let remote = Remote::new();
    let source = Fixture::new();
    let target = Fixture::new();
    let name = copy_from_node(&remote, &source);
    let id = source.store.find(&name).unwrap();
    let signature = types::trust::Signature::default();
    source.store.add_signature(&id, signature).unwrap();
    let mut archive = Vec::new();
    source.store.save_exact(std::slice::from_ref(&name), &mut archive).unwrap();
    target.load(&archive).unwrap();
    assert_eq!(target.store.find(&name), Some(id));
    assert_eq!(target.store.signed(&id), source.store.signed(&id));
    assert!(target.store.layers(&id).unwrap()[0].join("bin/web").exists());
}

#[test]
fn copies_get_the_tag_of_a_task_only_once() {
    let remote = Remote::new();
    let fixture = Fixture::new();
    let name = copy_from_node(&remote, &fixture);
    // The image has arrived by digest, and a task then requests it with a tag and that digest.
    let pinned = format!("web:1@{}", name.digest().unwrap()).parse().unwrap();
    assert!(fixture.store.resolve("web:1").is_err());
    fixture.store.tag_copy(&pinned).unwrap();
    assert_eq!(fixture.store.resolve("web:1").ok(), fixture.store.find(&name));

    // After a newer image has taken the tag, the copy does not take it back.
    let files = Tar::new().file("newer", "program").build();
    let tag = "web:1".parse().ok();
    let changes = image::ImportChanges::default();
    let newer = fixture.store.import(&files[..], tag, changes, &mut ignore_progress).unwrap();
    fixture.store.tag_copy(&pinned).unwrap();
    assert_eq!(fixture.store.resolve("web:1").unwrap(), newer);
}

#[test]
fn kept_images_are_known_after_a_restart() {
    let remote = Remote::new();
    let fixture = Fixture::new();
    let digest = Digest::of(&remote.documents.manifests[0]);
    fixture.store.set_kept(&BTreeSet::from([digest])).unwrap();
    let name = copy_from_node(&remote, &fixture);
    let fixture = fixture.restart();
    let store = &fixture.store;
    let kept: Vec<_> = store.kept().unwrap().into_iter().collect();
    assert_eq!(kept, [store.find(&name).unwrap()]);
    store.set_kept(&BTreeSet::new()).unwrap();
    assert!(store.kept().unwrap().is_empty());
}
