//! Listings of files, and the labels with which specs name them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io::{self, ErrorKind, Read, Write};

use oci::{Digest, Hasher};
use serde::{Deserialize, Serialize};
use types::Labels;
use types::stack::volumes::FILES_LABEL_PREFIX;

use crate::Error;
use crate::path::{FilePath, PATH_BYTES_MAX, RawText};

/// Maximum number of files, links and directories that a deployment sends to one volume.
pub(crate) const ENTRIES_MAX: usize = 200_000;
/// The bits of a mode that are sent. A file may get another owner, so none keeps set-user-ID.
pub(crate) const PERMISSIONS: u32 = 0o777;
/// The bit of a mode in which checkouts with the umasks 002 and 022 differ.
const GROUP_WRITE: u32 = 0o020;

/// The bytes of a regular file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Content {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
}

impl Content {
    /// Copies all of `input`, and describes it.
    pub(crate) fn copy(input: &mut dyn Read, output: &mut dyn Write) -> io::Result<Self> {
        let mut hasher = Hasher::default();
        let mut buffer = [0; 64 << 10];
        loop {
            match input.read(&mut buffer) {
                Ok(0) => break,
                Ok(length) => {
                    hasher.update(&buffer[..length]);
                    output.write_all(&buffer[..length])?;
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        let (digest, size) = hasher.finish();
        Ok(Self { digest, size })
    }
}

/// The state of a path. Owners and times are left out, because they differ between checkouts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Entry {
    Directory { mode: u32 },
    File { mode: u32, content: Content },
    Link { target: RawText },
}

impl Entry {
    pub(crate) fn is_directory(&self) -> bool {
        matches!(self, Self::Directory { .. })
    }

    pub(crate) fn mode(&self) -> Option<u32> {
        match self {
            Self::Directory { mode } | Self::File { mode, .. } => Some(*mode),
            Self::Link { .. } => None,
        }
    }

    pub(crate) fn content(&self) -> Option<Content> {
        match self {
            Self::File { content, .. } => Some(*content),
            Self::Directory { .. } | Self::Link { .. } => None,
        }
    }

    /// An entry of the same kind, which has no content and is the same in every checkout.
    pub(crate) fn blank(&self) -> Self {
        let content = Content { digest: Digest::of(b""), size: 0 };
        match self {
            Self::Directory { .. } => Self::Directory { mode: 0o755 },
            Self::File { .. } => Self::File { mode: 0o644, content },
            Self::Link { .. } => self.clone(),
        }
    }

    /// Whether `other` is the same entry from a checkout with another umask.
    pub(crate) fn differs_by_umask(&self, other: &Self) -> bool {
        self.is_like(other)
            && self.mode().map(|mode| mode ^ GROUP_WRITE) == other.mode()
            && self != other
    }

    /// Whether two entries differ at most in their modes.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Directory { .. }, Self::Directory { .. }) => true,
            (Self::File { .. }, Self::File { .. }) => self.content() == other.content(),
            _ => self == other,
        }
    }
}

/// Some paths of a volume, with everything in them. It says nothing about other paths.
///
/// Its digest is that of its JSON. Another format would therefore restart all tasks with files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Listing(pub(crate) BTreeMap<FilePath, Entry>);

impl Listing {
    /// Leaves out exactly these paths.
    pub(crate) fn remove(&mut self, paths: &BTreeSet<FilePath>) {
        self.0.retain(|path, _| !paths.contains(path));
    }

    /// Gives each of these paths the mode that it has with the other umask.
    pub(crate) fn change_umask(&mut self, paths: &BTreeSet<FilePath>) {
        for path in paths {
            if let Some(Entry::Directory { mode } | Entry::File { mode, .. }) = self.0.get_mut(path)
            {
                *mode ^= GROUP_WRITE;
            }
        }
    }

    /// The part that a service with these mounts sees.
    pub(crate) fn select(&self, mounts: &BTreeSet<FilePath>) -> Self {
        let entries = mounts.iter().flat_map(|mount| mount.subtree(&self.0));
        Self(entries.map(|(path, entry)| (path.clone(), entry.clone())).collect())
    }

    /// The paths that are in no listed directory.
    pub(crate) fn roots(&self) -> impl Iterator<Item = &FilePath> {
        self.0.keys().filter(|path| path.parent().is_none_or(|dir| !self.0.contains_key(&dir)))
    }

    pub(crate) fn contents(&self) -> impl Iterator<Item = Content> {
        self.0.values().filter_map(Entry::content)
    }

    pub(crate) fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("paths are texts, so they are valid keys")
    }

    /// Fails unless a file system can have these entries.
    pub(crate) fn check(&self) -> Result<(), Error> {
        self.check_length()?;
        for (path, entry) in &self.0 {
            let is_leaf = !path.is_top() && path.subtree(&self.0).nth(1).is_none();
            let is_valid = match entry {
                Entry::Directory { mode } => *mode <= PERMISSIONS,
                Entry::File { mode, .. } => is_leaf && *mode <= PERMISSIONS,
                Entry::Link { target: RawText(target) } => {
                    is_leaf && (1..=PATH_BYTES_MAX).contains(&target.len()) && !target.contains(&0)
                }
            };
            if !is_valid {
                return Err(Error::Invalid(format!(
                    "the path \"{path}\" has an invalid mode or target, or must be a directory"
                )));
            }
        }
        Ok(())
    }

    pub(crate) fn check_length(&self) -> Result<(), Error> {
        if self.0.len() <= ENTRIES_MAX {
            return Ok(());
        }
        Err(Error::Invalid(format!(
            "at most {ENTRIES_MAX} files are allowed: put them into an image, or use `swarmctl \
             volume import`"
        )))
    }
}

/// The files that a service expects in one volume: the value of its label `swarm.files.VOLUME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version {
    pub listing: Digest,
    /// Counts the deployments that had to apply the same listing again, as after a restore.
    pub repeat: u32,
}

impl Version {
    /// The key of the containers' label.
    #[must_use]
    pub fn label(volume: &str) -> String {
        format!("{FILES_LABEL_PREFIX}{volume}")
    }

    /// `None` if the label is absent, or is not one that a deployment has written.
    #[must_use]
    pub fn of(labels: &Labels, volume: &str) -> Option<Self> {
        let value = labels.get(&Self::label(volume))?.as_str();
        let (listing, repeat) = value.split_once('.').unwrap_or((value, "0"));
        Some(Self { listing: listing.parse().ok()?, repeat: repeat.parse().ok()? })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.repeat {
            0 => write!(f, "{}", self.listing),
            repeat => write!(f, "{}.{repeat}", self.listing),
        }
    }
}
