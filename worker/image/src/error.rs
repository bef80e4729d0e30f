//! Errors of image operations.

use std::error::Error as StdError;
use std::io;
use std::path::{Path, PathBuf};

use oci::{Digest, ImageId};
use types::image::{Reference, ReferenceError};

/// Error of an image operation. Failed operations leave no partial changes.
///
/// A field `what` names an object for the message ("the archive"), and `doing` is a verb ("read").
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A name given by the user or found in an archive is not an image reference.
    #[error("`{name}` is not an image name")]
    InvalidName { name: String, source: ReferenceError },
    /// A new name has the repository `sha256`, so it could be mistaken for an image ID.
    #[error("the name `{name}` looks like an image ID: use another repository than `sha256`")]
    AmbiguousName { name: Reference },
    #[error("the name `{name}` has a digest: give a tag instead")]
    DigestInName { name: Reference },
    /// A digest is malformed or of another algorithm.
    #[error(transparent)]
    InvalidDigest(#[from] oci::InvalidDigest),
    #[error("invalid change `{change}`: {reason}")]
    InvalidChange { change: String, reason: String },
    #[error("could not read {what}")]
    Read { what: String, source: io::Error },
    #[error("could not write the archive")]
    Write(#[source] io::Error),
    #[error("{what} is truncated")]
    Truncated { what: String },
    #[error("{what} is damaged: decompression failed")]
    Damaged { what: String, source: io::Error },
    #[error("{what} is not a tar archive, plain or compressed with gzip, zstd, xz or bzip2")]
    NotTar { what: String },
    #[error("{what} has a damaged tar header: {reason}")]
    BadHeader { what: String, reason: String },
    /// A limit of [`crate::Limits`] is exceeded.
    #[error("{what} is too large: more than {limit}")]
    TooLarge {
        what: String,
        /// The limit, with its unit.
        limit: String,
    },
    #[error("{what} is unsafe: its entry `{entry}` {reason}")]
    Escapes { what: String, entry: String, reason: String },
    #[error("the entry `{entry}` of {what} {reason}")]
    BadEntry { what: String, entry: String, reason: String },
    /// A tar archive is neither an image layout nor a `docker save` archive.
    #[error(
        "the archive contains no image: index.json and manifest.json are missing \
         (use `image import` for a root file system)"
    )]
    NotAnImage,
    /// The archive contains a directory written by skopeo, whose manifest.json is not Docker's.
    #[error(
        "the archive has the format `dir:` of skopeo: use `docker-archive:` or `oci-archive:` \
         instead"
    )]
    SkopeoDirectory,
    /// The archive has an index.json or manifest.json, but it lists no image.
    #[error("the archive contains no image")]
    NoImages,
    #[error("the archive contains {count} images for this platform, but --name needs exactly one")]
    SeveralImages { count: usize },
    #[error("the archive refers to {what} but does not contain it")]
    Missing { what: String },
    #[error("{what} has the wrong digest: expected {expected}, got {got}")]
    DigestMismatch { what: String, expected: Digest, got: Digest },
    /// The size of a blob, in bytes, differs from that in its descriptor.
    #[error("{what} has the wrong size: expected {expected} bytes, got {got}")]
    SizeMismatch { what: String, expected: u64, got: u64 },
    #[error(transparent)]
    Manifest(#[from] oci::manifest::Error),
    #[error("{what} is not a valid JSON document")]
    BadJson { what: String, source: serde_json::Error },
    #[error("{what} is inconsistent: {reason}")]
    Inconsistent { what: String, reason: String },
    #[error("no space left for images: could not {doing} {}", path.display())]
    NoSpace { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("could not {doing} {}", path.display())]
    Store { doing: &'static str, path: PathBuf, source: io::Error },
    #[error("the image store {} is in use by another process", dir.display())]
    Locked { dir: PathBuf },
    /// The directory is not empty and has no lock file of a store. Its files are left alone.
    #[error("the directory {} is not empty and not an image store", dir.display())]
    NotAStore { dir: PathBuf },
    #[error("the image database {} is damaged", path.display())]
    Database { path: PathBuf, source: serde_json::Error },
    #[error(
        "the image database {} has version {found}, this release reads up to {known}",
        path.display()
    )]
    DatabaseVersion { path: PathBuf, found: u32, known: u32 },
    #[error("no such image: {name}")]
    UnknownImage { name: String },
    #[error("the ID `{prefix}` is ambiguous: it matches {} images", matches.len())]
    AmbiguousPrefix { prefix: String, matches: Vec<ImageId> },
    /// An image that is removed by ID has several names.
    #[error("the image {id} has several names ({names}): remove them one by one, or use --force")]
    SeveralNames {
        id: ImageId,
        /// Its names, separated by commas.
        names: String,
    },
    /// A container uses the image. `name` is the name or ID that the user has given.
    #[error("the image {name} is in use by a container")]
    InUse { name: String },
    /// A layer of an image is not on disk.
    #[error("the layer {layer} of image {image} is missing from the store: load the image again")]
    LayerMissing { image: ImageId, layer: Digest },
    /// A layer that a build needs is not in the store, and the build must create it again.
    #[error("the layer {layer} is missing from the store: build the image again")]
    LostLayer { layer: Digest },
}

impl Error {
    /// Whether the image exists, but not for this platform.
    pub fn is_other_platform(&self) -> bool {
        matches!(self, Self::Manifest(oci::manifest::Error::NoMatchingPlatform { .. }))
    }

    /// Like [`Self::of_file_operation`], as a function for `map_err`.
    pub(crate) fn failed_to(doing: &'static str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::of_file_operation(doing, path, source)
    }

    pub(crate) fn of_file_operation(doing: &'static str, path: &Path, source: io::Error) -> Self {
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::NoSpace { doing, path, source }
            }
            _ => Self::Store { doing, path, source },
        }
    }

    /// Creates the error of a failed read of `what`. `FileTooLarge` comes from a reader that limits
    /// the size, with the limit as its message. `InvalidData` and `InvalidInput` mean damaged data.
    pub(crate) fn of_read(what: &str, source: io::Error) -> Self {
        let what = what.to_owned();
        if ends_early(&source) {
            return Self::Truncated { what };
        }
        match source.kind() {
            io::ErrorKind::FileTooLarge => Self::TooLarge { what, limit: source.to_string() },
            io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => {
                Self::Damaged { what, source }
            }
            _ => Self::Read { what, source },
        }
    }
}

impl From<archive::Error> for Error {
    fn from(error: archive::Error) -> Self {
        use archive::Error as Archive;
        match error {
            Archive::Read { what, source } => Self::of_read(&what, source),
            Archive::Truncated { what } => Self::Truncated { what },
            Archive::NotTar { what } => Self::NotTar { what },
            Archive::BadHeader { what, reason } => Self::BadHeader { what, reason },
            Archive::TooLarge { what, limit } => Self::TooLarge { what, limit },
            Archive::BadEntry { what, entry, reason } => Self::BadEntry { what, entry, reason },
            Archive::File { doing, path, source } => Self::of_file_operation(doing, &path, source),
        }
    }
}

/// Whether the input ended too early. Decompressors wrap that error, so the causes are checked too.
fn ends_early(error: &io::Error) -> bool {
    let is_eof = |io_error: &io::Error| io_error.kind() == io::ErrorKind::UnexpectedEof;
    // `io::Error::source` skips the wrapped error, whereas `get_ref` returns it.
    let wrapped = error.get_ref().map(|inner| inner as &(dyn StdError + 'static));
    let causes = std::iter::successors(wrapped, |&cause| cause.source());
    is_eof(error) || causes.filter_map(|cause| cause.downcast_ref::<io::Error>()).any(is_eof)
}
