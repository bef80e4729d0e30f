//! Fuzz targets for image names, manifests, authentication challenges and layers. Results are
//! dropped where only a panic would be a defect.

use image::{ImageStore, ImportChanges, Limits, Options};
use oci::manifest::Document;
use types::Platform;
use types::image::Reference;

/// The short and the canonical form of an accepted reference must both parse to the same value.
pub(crate) fn image_reference(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    if let Ok(reference) = text.parse::<Reference>() {
        assert_eq!(reference.to_string().parse(), Ok(reference.clone()), "short form");
        assert_eq!(reference.canonical().parse(), Ok(reference), "canonical form");
    }
}

/// The input is a registry's response: a byte that selects the media type, and then the body.
pub(crate) fn manifest(data: &[u8]) {
    let detect_from_fields = "";
    let media_types = [detect_from_fields, oci::manifest::OCI_INDEX, oci::manifest::OCI_MANIFEST];
    let Some((selector, document)) = data.split_first() else { return };
    let media_type = media_types[usize::from(*selector) % media_types.len()];
    match Document::parse(document, media_type, "the manifest") {
        Ok(Document::Index(index)) => drop(index.best(&Platform::current())),
        Ok(Document::Manifest(manifest)) => drop(manifest.check("the manifest")),
        Err(error) => drop(error.to_string()),
    }
}

/// The input is a registry's `WWW-Authenticate` header.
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
    let no_tag = None;
    let imported = store.import(data, no_tag, ImportChanges::default(), &mut |_| {});
    let count = |path: &str| {
        let entries = std::fs::read_dir(dir.path().join(path)).expect("a directory of the store");
        entries.count()
    };
    assert_eq!(count("."), 1, "something is next to the store");
    assert_eq!(count("store/tmp"), 0, "a temporary file is left");
    assert_eq!(count("store/layers"), usize::from(imported.is_ok()), "one if accepted, else none");
}
