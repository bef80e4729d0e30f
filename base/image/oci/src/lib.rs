//! Documents of images in the formats of OCI and Docker: digests, manifests and indexes. No I/O.

mod digest;
pub mod manifest;
pub mod referrers;
mod text;

pub use digest::{Digest, Hasher, ImageId, InvalidDigest};
pub use text::{explanation, printable};
