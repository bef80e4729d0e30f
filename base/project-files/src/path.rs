//! Paths in a volume, and names that need not be UTF-8.

use std::collections::BTreeMap;
use std::ops::Bound;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::Error;

/// The kernel's `NAME_MAX` and `PATH_MAX`, without the final NUL.
const NAME_BYTES_MAX: usize = 255;
pub(crate) const PATH_BYTES_MAX: usize = 4095;
const DEPTH_MAX: usize = 128;

/// The directory at the top of a volume in which new files are written before they are renamed.
pub(crate) const INCOMING: &[u8] = b".swarm-incoming";

/// Files that only exist so that version control keeps an empty directory.
const PLACEHOLDERS: [&str; 5] = [".empty", ".gitignore", ".gitkeep", ".keep", ".placeholder"];

/// Any bytes. In JSON, each byte is the character with its number, as in Latin-1.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct RawText(pub(crate) Vec<u8>);

impl TryFrom<String> for RawText {
    type Error = std::char::TryFromCharError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.chars().map(u8::try_from).collect::<Result<_, _>>().map(Self)
    }
}

impl From<RawText> for String {
    fn from(text: RawText) -> Self {
        text.0.into_iter().map(char::from).collect()
    }
}

/// A path from the top of a volume, which it cannot leave. The default is the top itself. A
/// directory sorts before the paths in it.
/// `Display` escapes control characters.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display,
)]
#[serde(try_from = "RawText", into = "RawText")]
#[display("{}", String::from_utf8_lossy(&self.0).escape_debug())]
pub struct FilePath(Vec<u8>);

impl FilePath {
    /// Checks a path whose names are separated by single slashes.
    pub fn new(bytes: &[u8]) -> Result<Self, Error> {
        let path = Self(bytes.to_vec());
        let is_odd = |name: &[u8]| matches!(name, b"" | b"." | b"..") || name.contains(&0);
        let problem = if path.names().any(is_odd) {
            "must be relative, without `.`, `..` and NUL".to_owned()
        } else if path.names().next() == Some(INCOMING) {
            "has a name that swarm reserves: rename it".to_owned()
        } else if path.names().any(|name| name.len() > NAME_BYTES_MAX) {
            format!("has a name of more than {NAME_BYTES_MAX} bytes")
        } else if bytes.len() > PATH_BYTES_MAX || path.names().count() > DEPTH_MAX {
            format!("has more than {PATH_BYTES_MAX} bytes or {DEPTH_MAX} levels")
        } else {
            return Ok(path);
        };
        Err(Error::Invalid(format!("the path {path} {problem}")))
    }

    #[must_use]
    pub fn is_top(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn names(&self) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.0.split(|&byte| byte == b'/').filter(|_| !self.is_top())
    }

    /// The name in the parent directory. The top is its own parent, in which it is called `.`.
    pub(crate) fn name(&self) -> &[u8] {
        self.names().next_back().unwrap_or(b".")
    }

    pub(crate) fn parent(&self) -> Option<Self> {
        let end = self.0.iter().rposition(|&byte| byte == b'/').unwrap_or(0);
        (!self.is_top()).then(|| Self(self.0[..end].to_vec()))
    }

    /// This path, and then the directories that contain it, up to the top.
    pub fn ancestors(&self) -> impl Iterator<Item = Self> + use<> {
        std::iter::successors(Some(self.clone()), Self::parent)
    }

    pub(crate) fn join(&self, relative: &[u8]) -> Result<Self, Error> {
        let separator: &[u8] = if self.is_top() || relative.is_empty() { b"" } else { b"/" };
        Self::new(&[self.0.as_slice(), separator, relative].concat())
    }

    /// The way to this path from one of its [ancestors](Self::ancestors).
    #[must_use]
    pub fn relative_to(&self, ancestor: &Self) -> Self {
        let names: Vec<&[u8]> = self.names().skip(ancestor.names().count()).collect();
        Self(names.join(&b'/'))
    }

    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub(crate) fn is_placeholder(&self) -> bool {
        PLACEHOLDERS.iter().any(|name| name.as_bytes() == self.name())
    }

    /// The entries of a map for this path and for all paths in it.
    pub(crate) fn subtree<'a, T>(
        &self,
        map: &'a BTreeMap<Self, T>,
    ) -> impl Iterator<Item = (&'a Self, &'a T)> + use<'a, T> {
        let followed_by = |byte: u8| Self([self.0.as_slice(), &[byte]].concat());
        let inside = if self.is_top() {
            (Bound::Excluded(Self::default()), Bound::Unbounded)
        } else {
            // `0` follows `/` in ASCII.
            (Bound::Included(followed_by(b'/')), Bound::Excluded(followed_by(b'0')))
        };
        map.get_key_value(self).into_iter().chain(map.range(inside))
    }
}

impl TryFrom<RawText> for FilePath {
    type Error = Error;

    fn try_from(text: RawText) -> Result<Self, Error> {
        Self::new(&text.0)
    }
}

impl From<FilePath> for RawText {
    fn from(path: FilePath) -> Self {
        Self(path.0)
    }
}
