//! The request for a build, and its result.

use std::collections::BTreeMap;

use dockerfile::Network;
use image::{ImageId, ImageParts, LayerPin};
use registry::Credentials;
use runtime::spec::Resources;
use types::Platform;
use types::container_spec::Ulimit;
use types::deployer::Confinement;
use types::image::Reference;

use crate::platform::parse_platform;
use crate::step::NamedContext;

const PLATFORMS_MAX: usize = 64;

/// An image to build.
#[derive(Clone, Debug, Default)]
pub struct BuildRequest {
    /// The Dockerfile. If empty, the node reads it from a context that is an archive or a URL.
    pub dockerfile: Vec<u8>,
    /// Path of the Dockerfile in an archive or URL context; empty for `Dockerfile`.
    pub dockerfile_path: String,
    pub context: ContextSource,
    /// The text of `.dockerignore`. The client has applied it, so it only serves for messages.
    pub ignore: String,
    /// Name of the stage to build; empty for the last stage of the file.
    pub target: String,
    /// The names that the image gets, as with `--tag`.
    pub names: Vec<Reference>,
    /// The values of `--build-arg`.
    pub args: BTreeMap<String, String>,
    pub labels: BTreeMap<String, String>,
    /// Platform of the image; `None` for the platform of this node.
    pub platform: Option<Platform>,
    /// Further platforms, whose images get no name.
    pub other_platforms: Vec<Platform>,
    /// Further contexts by name, as with `--build-context`.
    pub contexts: BTreeMap<String, NamedContext>,
    /// Results of other builds, for each platform, which `FROM` uses for the images of these names.
    pub images: BTreeMap<String, Vec<PinnedImage>>,
    /// Network of `RUN` instructions without `--network`.
    pub network: Network,
    /// Additional entries of `/etc/hosts`: `NAME:IP` or `NAME:host-gateway`.
    pub hosts: Vec<String>,
    /// Whether all steps run again.
    pub ignores_cache: bool,
    /// Stages whose steps run again.
    pub uncached_stages: Vec<String>,
    /// Whether registries are asked for newer base images.
    pub pulls: bool,
    /// Logins by registry.
    pub credentials: BTreeMap<String, Credentials>,
    /// Whether the Dockerfile is only checked for warnings and errors, without running steps.
    pub only_checks: bool,
    /// Size of `/dev/shm` in bytes; `None` for the default.
    pub shm_bytes: Option<u64>,
    pub ulimits: Vec<Ulimit>,
    /// Limits of each `RUN` step.
    pub resources: Resources,
    /// Whether `RUN --security=insecure` is permitted, which gives programs control of the node.
    pub allows_insecure: bool,
    /// Whether `RUN --network=host` is permitted even if `network` is not the host's.
    pub allows_host_network: bool,
    /// Whether all new layers are merged.
    pub squashes: bool,
    /// IDs of the secrets whose values are part of cache keys, so that a change runs steps again.
    pub keyed_secrets: Vec<String>,
    pub cache_from: Vec<CacheSource>,
    pub cache_to: Option<CacheTarget>,
    /// Whether [`CacheTarget::Image`] only has the layers of the new image, as with `mode=min`.
    pub omits_other_stages: bool,
    /// If set, the client gets a debugging shell when a `RUN` step fails.
    pub shell: Option<ShellOptions>,
    /// Set if a deployer builds.
    pub scope: Option<Scope>,
}

/// The stack for which a deployer builds. Such a build shares no cache with others, and uses neither
/// the images nor the network of the node.
#[derive(Clone, Debug)]
pub struct Scope {
    pub stack: String,
    pub deployer: Confinement,
}

impl BuildRequest {
    /// The name of a cache mount or of the copy of a context, which is different for each scope.
    pub(crate) fn scoped(&self, name: &str) -> String {
        match &self.scope {
            Some(scope) => format!("\0{}\0{name}", scope.stack),
            None => name.to_owned(),
        }
    }

    /// Selects platforms such as `linux/amd64,linux/arm64`. The image for the one that fits this
    /// node best gets [`Self::names`].
    ///
    /// # Errors
    /// If one is invalid, or there are too many.
    pub fn set_platforms(&mut self, list: &str) -> Result<(), String> {
        let mut platforms = Vec::new();
        for text in list.split(',').filter(|text| !text.is_empty()) {
            let platform = parse_platform(text)?;
            if !platforms.contains(&platform) {
                platforms.push(platform);
            }
            if platforms.len() > PLATFORMS_MAX {
                return Err(format!("at most {PLATFORMS_MAX} platforms are supported"));
            }
        }
        platforms.sort_by_key(|platform| std::cmp::Reverse(Platform::current().fit(platform)));
        let mut ranked = platforms.into_iter();
        self.platform = ranked.next();
        self.other_platforms = ranked.collect();
        Ok(())
    }
}

/// An image whose layers stay while this exists, even if the image is removed from the store.
#[derive(Clone, Debug)]
pub struct PinnedImage {
    pub(crate) parts: ImageParts,
    pub(crate) layers: Vec<LayerPin>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ContextSource {
    /// The client lists its files.
    #[default]
    Files,
    /// A tar archive, which may be compressed, or a bare Dockerfile. Without a listing, the builder
    /// requests it from [`crate::Client::read`] as the file with the index 0.
    Archive,
    /// The URL of a git repository, a tar archive or a Dockerfile.
    Url(String),
}

/// A source of `--cache-from`. If it is unavailable, the build continues without it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheSource {
    /// An image of a registry or of this node.
    Image(Reference),
    /// The archive of an image, which is the only file of the context with this name.
    Archive(String),
}

/// The target of `--cache-to`, which receives results of steps in addition to the node's cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CacheTarget {
    /// A label of the new image describes its own layers.
    Inline,
    /// A second image, [`Built::cache`], has the layers of all stages. The caller pushes it under
    /// the given name, or sends it to the client without one.
    Image(Option<Reference>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShellOptions {
    pub has_terminal: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Built {
    /// `None` if the Dockerfile was only checked.
    pub image: Option<ImageId>,
    /// The images for [`BuildRequest::other_platforms`].
    pub others: Vec<ImageId>,
    /// Digest of the manifest; empty if the Dockerfile was only checked.
    pub digest: String,
    /// The image of [`CacheTarget::Image`], which the caller exports and removes.
    pub cache: Option<ImageId>,
    /// The images of the store that the build has used, by their names.
    pub bases: BTreeMap<String, ImageId>,
    /// Whether a step has downloaded something that can change, such as a branch of a repository.
    pub has_unpinned_download: bool,
}

impl Built {
    /// The images for all platforms, starting with the one that has the names.
    #[must_use]
    pub fn images(&self) -> Vec<ImageId> {
        self.image.iter().chain(&self.others).copied().collect()
    }
}
