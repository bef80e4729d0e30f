//! Logs of the containers on this node. A `key` is the name, ID or ID prefix of a container.

use containers::LineFormat;
use failure::chain;
use futures::stream::{BoxStream, StreamExt as _};
use local::LocalContainer;
use types::LogDriver;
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
        let batches = self.executor()?.logs(found.task.id, container, options).await;
        let failed = |error| ErrorKind::Internal.error(chain(&error));
        Ok(batches.map(move |batch| batch.map_err(failed)).boxed())
    }

    /// The existing lines of a container, rendered in `format`, as non-empty chunks of bytes.
    pub async fn formatted_logs(
        &self,
        key: &str,
        options: LogOptions,
        format: LineFormat,
    ) -> Result<BoxStream<'static, Result<Vec<u8>, Error>>, Error> {
        let found = self.any_container(key).await?;
        let container = self.open(&found).await?;
        let executor = self.executor()?;
        let chunks = executor.formatted_logs(found.task.id, container, options, format);
        let failed = |error| ErrorKind::Internal.error(chain(&error));
        Ok(chunks.map(move |chunk| chunk.map_err(failed)).boxed())
    }

    /// The log driver of a local container: its own, or that of the node.
    pub fn log_driver(&self, container: &LocalContainer) -> Result<LogDriver, Error> {
        Ok(self.executor()?.log_driver(&container.spec.task))
    }
}
