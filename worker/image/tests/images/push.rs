//! The compression of pushed layers, and the digests of pushed images.

use std::io::Read as _;

use image::{Compression, Digest, ImageId, PushCompression, Reference, decompress};

use crate::Fixture;
use crate::archives::{GZIP_LAYER, LAYER, Tar, ZSTD_LAYER, config, gzip, web_layout};

/// Loads an image with a compressed and an uncompressed layer. Also returns their plain archives.
fn load_mixed(fixture: &Fixture) -> (ImageId, [Vec<u8>; 2]) {
    let [base, app] = ["base", "app"].map(|name| Tar::new().file(name, name).build());
    let layers = [(GZIP_LAYER, gzip(&base)), (LAYER, app.clone())];
    (fixture.load(&web_layout(&config(&[&base, &app]), &layers)).unwrap()[0].id, [base, app])
}

#[test]
fn pushes_convert_the_selected_layers_and_leave_no_files() {
    let fixture = Fixture::new();
    let (id, layers) = load_mixed(&fixture);
    let before = fixture.store_paths();
    for (compression, media_types) in [
        (PushCompression::Automatic, [GZIP_LAYER, GZIP_LAYER]),
        (PushCompression::UncompressedLayers(Compression::Zstd), [GZIP_LAYER, ZSTD_LAYER]),
        (PushCompression::UncompressedLayers(Compression::None), [GZIP_LAYER, LAYER]),
        (PushCompression::AllLayers(Compression::Zstd), [ZSTD_LAYER, ZSTD_LAYER]),
        (PushCompression::AllLayers(Compression::None), [LAYER, LAYER]),
    ] {
        let push = fixture.store.prepare_push(id, &"web".parse().unwrap(), compression).unwrap();
        let manifest: oci::manifest::Manifest =
            serde_json::from_slice(&push.upload.manifest).unwrap();
        for (position, layer) in layers.iter().enumerate() {
            let sent = std::fs::read(&push.upload.blobs[position].1).unwrap();
            let listed = &manifest.layers[position];
            assert_eq!(listed.media_type, media_types[position], "{compression:?}");
            assert_eq!((listed.digest, listed.size), (Digest::of(&sent), sent.len() as u64));
            assert_eq!(sent.len() < layer.len(), listed.media_type != LAYER);
            let mut plain = Vec::new();
            decompress(&sent[..]).unwrap().read_to_end(&mut plain).unwrap();
            assert_eq!(plain, *layer);
        }
    }
    assert_eq!(fixture.store_paths(), before);
}

#[test]
fn a_pushed_image_keeps_its_first_digest() {
    let fixture = Fixture::new();
    let (id, _) = load_mixed(&fixture);
    let push_to = |text: &str| {
        let name: Reference = text.parse().unwrap();
        let push = fixture.store.prepare_push(id, &name, PushCompression::Automatic).unwrap();
        let digest = Digest::of(&push.upload.manifest);
        fixture.store.keep_manifest(&push).unwrap();
        fixture.store.record_push(id, &name, digest).unwrap();
        digest
    };
    let digests = [fixture.store.list()[0].digests[0], push_to("web")];
    for digest in digests {
        assert_eq!(push_to(&format!("web@{digest}")), digest);
    }
    let restarted = fixture.restart();
    assert_eq!(restarted.store.pinnable_manifests(id).unwrap(), digests);
    for digest in digests {
        assert!(restarted.store.documents(digest, std::time::Duration::ZERO).unwrap().is_some());
    }
}
