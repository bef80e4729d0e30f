//! The options for compression in `--output` and `--cache-to`. They only apply to pushes. Those
//! without an effect cause a warning, because the build can still deliver a correct image.

use worker_api::images::{Compression, PushCompression};

use super::messages::Attributes;
use super::options::is_true;

const FORMAT: &str = "compression";
const LEVEL: &str = "compression-level";
const FORCE: &str = "force-compression";

/// The compression of a push, and the warnings for the user.
pub(super) fn of_push(attributes: &Attributes) -> (PushCompression, Vec<String>) {
    let mut warnings = Vec::from_iter(ignored(attributes, LEVEL, "the level is fixed"));
    let format = match attributes.get(FORMAT).map(String::as_str) {
        None => None,
        Some("gzip") => Some(Compression::Gzip),
        Some("zstd") => Some(Compression::Zstd),
        Some("uncompressed") => Some(Compression::None),
        Some(_) => {
            warnings.extend(ignored(attributes, FORMAT, "use gzip, zstd or uncompressed"));
            None
        }
    };
    let compression = if attributes.get(FORCE).is_some_and(|value| is_true(value)) {
        PushCompression::AllLayers(format.unwrap_or(Compression::Gzip))
    } else {
        format.map_or(PushCompression::Automatic, PushCompression::UncompressedLayers)
    };
    (compression, warnings)
}

/// The warnings for an output that pushes nothing.
pub(super) fn without_push(attributes: &Attributes) -> Vec<String> {
    let keys = [FORMAT, LEVEL, FORCE].into_iter();
    keys.filter_map(|key| ignored(attributes, key, "it only applies with push=true")).collect()
}

fn ignored(attributes: &Attributes, key: &str, reason: &str) -> Option<String> {
    attributes.get(key).map(|value| format!("{key}={value} has no effect: {reason}"))
}
