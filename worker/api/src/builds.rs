//! Image builds, and the disk space of their cache.

use background::blocking;
pub use builder::{
    BuildRequest, Builder, Built, CacheSource, CacheTarget, CacheUsage, Client, ContextFile,
    ContextSource, CpuQuota, Error, Event, FILES_MAX, FileChunk, FileKind, KeptCache, Listing,
    NamedContext, Network, PinnedImage, Position, ProgramFailure, ShellOptions, StepState, Title,
};
pub use runtime::spec::Resources;

use crate::{ContainerParts, ErrorKind, required};

/// The builds of this machine. It contains `None` if the node runs no containers.
#[derive(Clone)]
pub struct Builds(pub(crate) Option<ContainerParts>);

impl Builds {
    /// The builder. A front end passes it a [`Client`], which provides files and receives progress.
    pub fn builder(&self) -> Result<&Builder, crate::Error> {
        Ok(&required(self.0.as_ref())?.builder)
    }

    /// The size of the cache, which is empty on a node without a builder.
    pub async fn usage(&self) -> CacheUsage {
        let Ok(builder) = self.builder().cloned() else { return CacheUsage::default() };
        blocking(move || builder.usage()).await
    }

    /// Empties the cache, except for `kept`. Returns the number of bytes that became free.
    pub async fn prune(&self, kept: KeptCache) -> Result<u64, crate::Error> {
        let Ok(builder) = self.builder().cloned() else { return Ok(0) };
        blocking(move || builder.prune_except(kept))
            .await
            .map_err(|error| ErrorKind::Internal.error(failure::chain(&error)))
    }
}
