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
    /// The lines of a container, local or of a task, in batches.
    pub async fn logs(
        &self,
        key: &str,
        options: LogOptions,
    ) -> Result<BoxStream<'static, Result<Vec<LogLine>, Error>>, Error> {
        let target = self.any_container(key).await?;
        let container = self.open(&target).await?;
        let batches = self.executor()?.logs(target.id, container, options).await;
        Ok(batches.map(|batch| batch.map_err(internal_error)).boxed())
    }

    /// The existing lines of a container, rendered in `format`, as non-empty chunks of bytes.
    pub async fn formatted_logs(
        &self,
        key: &str,
        options: LogOptions,
        format: LineFormat,
    ) -> Result<BoxStream<'static, Result<Vec<u8>, Error>>, Error> {
        let target = self.any_container(key).await?;
        let container = self.open(&target).await?;
        let executor = self.executor()?;
        let chunks = executor.formatted_logs(target.id, container, options, format);
        Ok(chunks.map(|chunk| chunk.map_err(internal_error)).boxed())
    }

    /// The log driver of a local container: its own, or else the node's default.
    pub fn log_driver(&self, container: &LocalContainer) -> Result<LogDriver, Error> {
        Ok(self.executor()?.log_driver(&container.spec.task))
    }
}

fn internal_error(error: impl std::error::Error + 'static) -> Error {
    ErrorKind::Internal.error(chain(&error))
}
