//! Fuzz targets for image names, manifests, headers and layers. No input may cause a panic.

use image::{ImageStore, ImportChanges, Limits, Options};
use oci::manifest::Document;
use types::Platform;
use types::image::Reference;

/// The short and the canonical form of an accepted reference must both parse to the same value.
pub(crate) fn image_reference(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(reference) = text.parse::<Reference>() {
        let reparsed = reference.to_string().parse();
        assert_eq!(reparsed.as_ref(), Ok(&reference), "short form");
        assert_eq!(reference.canonical().parse(), Ok(reference), "long form");
    }
}

/// The first byte selects the media type in the response.
pub(crate) fn manifest(data: &[u8]) {
    let media_types = ["", oci::manifest::OCI_INDEX, oci::manifest::OCI_MANIFEST];
    let Some((selector, document)) = data.split_first() else { return };
    let media_type = media_types[usize::from(*selector) % media_types.len()];
    match Document::parse(document, media_type, "the manifest") {
        Ok(Document::Index(index)) => drop(index.best(&Platform::current())),
        Ok(Document::Manifest(manifest)) => drop(manifest.check("the manifest")),
        Err(error) => drop(error.to_string()),
    }
}

pub(crate) fn auth_challenge(data: &[u8]) {
    registry::parse_challenge(&String::from_utf8_lossy(data));
}

/// A layer must not leave anything outside its directory, and nothing at all if it is rejected.
pub(crate) fn layer(data: &[u8]) {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let options = Options {
        limits: Limits { layer_bytes_max: 1 << 20, entries_max: 1000, ..Limits::default() },
        ..Options::default()
    };
    let store = ImageStore::open(&dir.path().join("store"), options).expect("an empty store");
    let name = None;
    let imported = store.import(data, name, ImportChanges::default(), &mut |_| {});
    let count = |path: &str| {
        let entries = std::fs::read_dir(dir.path().join(path)).expect("a directory of the store");
        entries.count()
    };
    assert_eq!(count(""), 1, "something is next to the store");
    assert_eq!(count("store/tmp"), 0, "a temporary file is left");
    assert_eq!(count("store/layers"), usize::from(imported.is_ok()));
}
