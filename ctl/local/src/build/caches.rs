//! Values of `--cache-from` and `--cache-to`.

use std::path::{Path, PathBuf};
use std::str::FromStr;

use proto::builds::Start;
use proto::builds::start::CacheTo;

use super::options::{parse_fields, required};

/// With `type=local`, the flags name a directory, in which the cache is this file.
const ARCHIVE_NAME: &str = "cache.tar";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CacheSource {
    Image(String),
    Archive(PathBuf),
    /// Another node. If the building node lacks the result of a step, it requests it from this
    /// client, which fetches it from there.
    Node(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CacheTarget {
    /// The cache is stored in the built image.
    Inline,
    Image(String),
    Archive(PathBuf),
}

impl FromStr for CacheSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // As in Docker, a value without fields is the name of an image.
        if !text.contains('=') {
            return Ok(Self::Image(text.to_owned()));
        }
        let fields = parse_fields(text, &["type", "ref", "src", "name"])?;
        match required(&fields, "type")? {
            "registry" => Ok(Self::Image(required(&fields, "ref")?.to_owned())),
            "local" => Ok(Self::Archive(Path::new(required(&fields, "src")?).join(ARCHIVE_NAME))),
            "node" => Ok(Self::Node(required(&fields, "name")?.to_owned())),
            other => Err(format!("type {other:?} is not supported: use registry, local or node")),
        }
    }
}

impl CacheSource {
    /// Adds this source to the first message of a build.
    pub(super) fn add_to(&self, start: &mut Start) {
        match self {
            Self::Image(name) => start.cache_images.push(name.clone()),
            Self::Archive(path) => start.cache_archives.push(path.display().to_string()),
            Self::Node(_) => start.asks_for_steps = true,
        }
    }
}

impl FromStr for CacheTarget {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if !text.contains('=') {
            return Ok(Self::Image(text.to_owned()));
        }
        // `mode` is accepted and ignored: a cache always has all stages, as with `mode=max`.
        let fields = parse_fields(text, &["type", "ref", "dest", "mode"])?;
        match required(&fields, "type")? {
            "inline" => Ok(Self::Inline),
            "registry" => Ok(Self::Image(required(&fields, "ref")?.to_owned())),
            "local" => Ok(Self::Archive(Path::new(required(&fields, "dest")?).join(ARCHIVE_NAME))),
            other => Err(format!("type {other:?} is not supported: use inline, registry or local")),
        }
    }
}

impl CacheTarget {
    /// The `true` has no meaning of its own: each case of a protobuf `oneof` needs a value.
    pub(super) fn for_daemon(&self) -> CacheTo {
        match self {
            Self::Inline => CacheTo::CacheToImage(true),
            Self::Image(name) => CacheTo::CacheToRegistry(name.clone()),
            Self::Archive(_) => CacheTo::CacheToClient(true),
        }
    }
}
