//! Logs of containers, for users of this node.

use failure::chain;
use futures::StreamExt as _;
use proto::containers::ReadLogsResponse;
use proto::logs::{LogLine, LogStream};
use tonic::Status;
use types::logs::LogOptions;

use super::{ContainersService, Responses};

impl ContainersService {
    pub(super) async fn logs(
        &self,
        key: &str,
        options: LogOptions,
    ) -> Result<Responses<ReadLogsResponse>, Status> {
        let found = self.any_container(key).await?;
        let container = self.open(&found).await?;
        let task = found.task.id;
        let batches = self.executor()?.logs(task, container, options).await;
        Ok(Box::pin(batches.map(|batch| {
            let lines = batch.map_err(|error| Status::internal(chain(&error)))?;
            let lines = lines.into_iter().map(|line| LogLine {
                timestamp: line.timestamp.0,
                stream: LogStream::from(line.stream).into(),
                line: line.text,
                details: line.details,
                ..LogLine::default()
            });
            Ok(ReadLogsResponse {
                lines: lines.collect(),
            })
        })))
    }
}
