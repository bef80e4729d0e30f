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
    InvalidName {
        name: String,
        #[source]
        source: ReferenceError,
    },
    /// A new name has the repository `sha256`, so it could be mistaken for an image ID.
    #[error("the name `{name}` looks like an image ID: use another repository than `sha256`")]
    AmbiguousName { name: Reference },
    /// A new name contains a digest.
    #[error("the name `{name}` has a digest: give a tag instead")]
    DigestInName { name: Reference },
    /// A digest is malformed or of another algorithm.
    #[error(transparent)]
    InvalidDigest(#[from] oci::InvalidDigest),
    /// An instruction for an imported image is invalid.
    #[error("invalid change `{change}`: {reason}")]
    InvalidChange { change: String, reason: String },
    /// The stream being read failed.
    #[error("could not read {what}")]
    Read {
        what: String,
        #[source]
        source: io::Error,
    },
    /// Writing an archive failed.
    #[error("could not write the archive")]
    Write {
        #[source]
        source: io::Error,
    },
    /// The input ends too early.
    #[error("{what} is truncated")]
    Truncated { what: String },
    /// Compressed data is damaged.
    #[error("{what} is damaged: decompression failed")]
    Damaged {
        what: String,
        #[source]
        source: io::Error,
    },
    /// The input is not a tar archive.
    #[error("{what} is not a tar archive, plain or compressed with gzip, zstd, xz or bzip2")]
    NotTar { what: String },
    /// A tar header is damaged.
    #[error("{what} has a damaged tar header: {reason}")]
    BadHeader { what: String, reason: String },
    /// A limit of [`crate::Limits`] is exceeded.
    #[error("{what} is too large: more than {limit}")]
    TooLarge {
        what: String,
        /// The limit, with its unit.
        limit: String,
    },
    /// The path of an entry leads outside the archive.
    #[error("{what} is unsafe: its entry `{entry}` {reason}")]
    Escapes { what: String, entry: String, reason: String },
    /// An entry cannot be created.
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
    /// An image archive that contains no image.
    #[error("the archive contains no image")]
    NoImages,
    /// A blob that the archive refers to is missing.
    #[error("the archive refers to {what} but does not contain it")]
    Missing { what: String },
    /// The content does not match its digest.
    #[error("{what} has the wrong digest: expected {expected}, got {got}")]
    DigestMismatch { what: String, expected: Digest, got: Digest },
    /// The size of a blob, in bytes, differs from that in its descriptor.
    #[error("{what} has the wrong size: expected {expected} bytes, got {got}")]
    SizeMismatch { what: String, expected: u64, got: u64 },
    /// A manifest or index cannot be used.
    #[error(transparent)]
    Manifest(#[from] oci::manifest::Error),
    /// A JSON document of the archive is invalid.
    #[error("{what} is not a valid JSON document")]
    BadJson {
        what: String,
        #[source]
        source: serde_json::Error,
    },
    /// Documents of one archive contradict each other.
    #[error("{what} is inconsistent: {reason}")]
    Inconsistent { what: String, reason: String },
    /// The file system of the store is full.
    #[error("no space left for images: could not {doing} {}", path.display())]
    NoSpace {
        doing: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A file operation inside the store failed.
    #[error("could not {doing} {}", path.display())]
    Store {
        doing: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Another process has the store open.
    #[error("the image store {} is in use by another process", dir.display())]
    Locked { dir: PathBuf },
    /// The directory is not empty and has no lock file of a store. Its files are left alone.
    #[error("the directory {} is not empty and not an image store", dir.display())]
    NotAStore { dir: PathBuf },
    /// The database is damaged. It is not changed.
    #[error("the image database {} is damaged", path.display())]
    Database {
        path: PathBuf,
        #[source]
        source: serde_json::Error,
    },
    /// A newer release wrote the database.
    #[error("the image database {} has version {found}, this release reads up to {known}", path.display())]
    DatabaseVersion { path: PathBuf, found: u32, known: u32 },
    /// No image has this name or ID.
    #[error("no such image: {name}")]
    UnknownImage { name: String },
    /// Several IDs start with this prefix.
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
    /// A layer that the database lists is not on disk.
    #[error("the layer {layer} of image {image} is missing from the store: load the image again")]
    LayerMissing { image: ImageId, layer: Digest },
    /// A layer that a build needs is not in the store. No image is known that could restore it.
    #[error("the layer {layer} is missing from the store: build the image again")]
    LostLayer { layer: Digest },
}

impl Error {
    /// Whether the image exists, but not for this platform.
    pub fn is_other_platform(&self) -> bool {
        matches!(self, Self::Manifest(oci::manifest::Error::NoMatchingPlatform { .. }))
    }

    /// Creates the error of a failed file operation. `doing` is a verb.
    pub(crate) fn store(doing: &'static str, path: &Path, source: impl Into<io::Error>) -> Self {
        let source = source.into();
        let path = path.to_owned();
        match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::NoSpace { doing, path, source }
            }
            _other => Self::Store { doing, path, source },
        }
    }

    /// Creates the error of a failed read of `what`. Readers that limit the size fail with
    /// `FileTooLarge` and the limit as their message, and decompressors with `InvalidData`.
    pub(crate) fn read(what: &str, source: io::Error) -> Self {
        let what = what.to_owned();
        if ends_early(&source) {
            return Self::Truncated { what };
        }
        match source.kind() {
            io::ErrorKind::FileTooLarge => Self::TooLarge { what, limit: source.to_string() },
            io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput => {
                Self::Damaged { what, source }
            }
            _other => Self::Read { what, source },
        }
    }
}

impl From<archive::Error> for Error {
    fn from(error: archive::Error) -> Self {
        use archive::Error as Archive;
        match error {
            Archive::Read { what, source } => Self::read(&what, source),
            Archive::Truncated { what } => Self::Truncated { what },
            Archive::NotTar { what } => Self::NotTar { what },
            Archive::BadHeader { what, reason } => Self::BadHeader { what, reason },
            Archive::TooLarge { what, limit } => Self::TooLarge { what, limit },
            Archive::BadEntry { what, entry, reason } => Self::BadEntry { what, entry, reason },
            Archive::File { doing, path, source } => Self::store(doing, &path, source),
        }
    }
}

/// Whether the input ended too early. Decompressors wrap that error, so the causes are checked too.
fn ends_early(error: &io::Error) -> bool {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return true;
    }
    let mut next: Option<&(dyn StdError + 'static)> = error.get_ref().map(|inner| inner as _);
    while let Some(error) = next {
        let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
        if kind == Some(io::ErrorKind::UnexpectedEof) {
            return true;
        }
        next = error.source();
    }
    false
}
