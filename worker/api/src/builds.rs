//! Image builds, and the disk space of their cache.

use background::blocking;
pub use builder::{
    BuildRequest, Builder, Built, CacheSource, CacheTarget, CacheUsage, Client, ContextFile,
    ContextSource, CpuQuota, Error, Event, FILES_MAX, FileChunk, FileKind, KeptCache, Listing,
    NamedContext, Network, PinnedImage, Position, ProgramFailure, ReadPath, Scope, ShellOptions,
    StepState, Title,
};
pub use runtime::spec::Resources;

use crate::{ContainerParts, ErrorKind, require_container_parts};

/// The builds of this machine. The re-exported [`Error`] is that of a build, not of this API.
#[derive(Clone)]
pub struct Builds {
    /// `None` if the node runs no containers.
    pub(crate) parts: Option<ContainerParts>,
}

impl Builds {
    /// The builder, to which a front end passes a [`Client`]. Fails on a node without containers.
    pub fn builder(&self) -> Result<&Builder, crate::Error> {
        Ok(&require_container_parts(self.parts.as_ref())?.builder)
    }

    /// The size of the cache, which is empty on a node without a builder.
    pub async fn usage(&self) -> CacheUsage {
        let Ok(builder) = self.builder().cloned() else { return CacheUsage::default() };
        blocking(move || builder.usage()).await
    }

    /// Empties the cache except for `kept`. Returns the freed bytes, 0 on a node without a builder.
    pub async fn prune(&self, kept: KeptCache) -> Result<u64, crate::Error> {
        let Ok(builder) = self.builder().cloned() else { return Ok(0) };
        blocking(move || builder.prune_except(kept))
            .await
            .map_err(|error| ErrorKind::Internal.error(failure::chain(&error)))
    }
}
