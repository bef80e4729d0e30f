//! Requests of users.

use std::collections::BTreeMap;

use dockerfile::Network;
use image::ImageId;
use registry::Credentials;
use runtime::spec::Resources;
use types::Platform;
use types::container_spec::Ulimit;
use types::image::Reference;

use crate::step::NamedContext;

/// An image to build.
#[derive(Clone, Debug, Default)]
pub struct BuildRequest {
    /// The Dockerfile. If it is empty, the node reads it from a context that is an archive or a URL.
    pub dockerfile: Vec<u8>,
    /// Its path in such a context; empty for `Dockerfile`.
    pub dockerfile_path: String,
    pub context: ContextSource,
    /// The `.dockerignore` file, which the client has already applied.
    pub ignore: String,
    /// Name of the last stage; empty for that of the file.
    pub target: String,
    pub names: Vec<Reference>,
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// `None` for that of this node.
    pub platform: Option<Platform>,
    pub contexts: BTreeMap<String, NamedContext>,
    /// Network of programs that select none.
    pub network: Network,
    /// `NAME:IP`
    pub hosts: Vec<String>,
    /// Whether all steps run again.
    pub ignores_cache: bool,
    /// Stages whose steps run again.
    pub uncached_stages: Vec<String>,
    /// Whether registries are asked for newer base images.
    pub pulls: bool,
    /// Logins by registry.
    pub credentials: BTreeMap<String, Credentials>,
    /// Whether only the warnings are needed.
    pub only_checks: bool,
    /// Size of `/dev/shm` in bytes; `None` for the default.
    pub shm_bytes: Option<u64>,
    pub ulimits: Vec<Ulimit>,
    /// Limits of each program.
    pub resources: Resources,
    /// Whether `RUN --security=insecure` is permitted, which gives programs control of the node.
    pub allows_insecure: bool,
    /// Whether `RUN --network=host` is permitted although `network` is another one.
    pub allows_host_network: bool,
    /// Whether all new layers are merged.
    pub squashes: bool,
    /// Secrets whose change makes steps run again.
    pub keyed_secrets: Vec<String>,
    pub cache_from: Vec<CacheSource>,
    pub cache_to: Option<CacheTarget>,
    /// Whether the client gets a shell if a program fails.
    pub shell: Option<ShellOptions>,
}

/// The origin of the context.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ContextSource {
    /// The client lists its files.
    #[default]
    Files,
    /// A tar archive, also a compressed one, or a Dockerfile. It is read as file 0, without a listing.
    Archive,
    /// A git repository, or a download with one of these.
    Url(String),
}

/// Results of steps outside of the node's cache. A build continues without those that are unavailable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheSource {
    /// An image of a registry or of this node.
    Image(Reference),
    /// The archive of an image, which is read as file 0 of the context with this name.
    Archive(String),
}

/// Where the results of steps are stored in addition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheTarget {
    /// A label of the new image describes its own layers.
    Inline,
    /// A second image has the layers of all stages: [`Built::cache`].
    Image(Option<Reference>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShellOptions {
    pub has_terminal: bool,
}

/// A complete build.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Built {
    /// `None` if the Dockerfile was only checked.
    pub image: Option<ImageId>,
    /// Digest of the manifest.
    pub digest: String,
    /// The image of [`CacheTarget::Image`], which the caller exports and removes.
    pub cache: Option<ImageId>,
}
