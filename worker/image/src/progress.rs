//! Progress reports of image operations.

use oci::Digest;

/// Number of bytes between reports.
pub(crate) const REPORT_EVERY_BYTES: u64 = 4 * 1024 * 1024;

/// A step of loading, importing or pulling an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The archive is being received.
    Receiving {
        /// Number of bytes received so far.
        bytes: u64,
    },
    /// A layer is being unpacked.
    Unpacking {
        layer: Digest,
        /// Number of bytes unpacked so far.
        bytes: u64,
    },
    /// An image of the archive cannot be used on this node, and is not loaded. `image` is its name,
    /// or its digest if it has none.
    Skipped { image: String, reason: String },
    /// The store already has the layer, so it is not unpacked.
    Present { layer: Digest },
}

pub(crate) fn ignore_progress<T>(_progress: T) {}
