//! Logs of containers, for users of this node.

use failure::chain;
use futures::stream::{BoxStream, StreamExt as _};
use types::logs::{LogLine, LogOptions};

use super::Containers;
use crate::{Error, ErrorKind};

impl Containers {
    /// The lines of a container, in batches.
    pub async fn logs(
        &self,
        key: &str,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<Vec<LogLine>, Error>>, Error> {
        let found = self.any_container(key).await?;
        let container = self.open(&found).await?;
        let batches = self
            .executor()?
            .logs(found.task.id, container, options)
            .await;
        let failed = |error| ErrorKind::Internal.error(chain(&error));
        Ok(batches.map(move |batch| batch.map_err(failed)).boxed())
    }
}
