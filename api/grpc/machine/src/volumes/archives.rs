//! Archives of volumes in streams of messages.

use std::io::Read;

use futures::stream::BoxStream;
use futures::{StreamExt as _, stream};
use proto::daemon::{
    ExportVolumeRequest, ExportVolumeResponse, ImportVolumeRequest, ImportVolumeResponse,
};
use proto::rpc::{Responses, Streaming};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use worker_api::images::chunk_channel;
use worker_api::volumes::Volumes;

use crate::chunks::{ChunkWriter, feed_archive};
use crate::service::Reply;
use crate::status;

/// Maximum number of chunks that wait for the client.
const CHUNKS_MAX: usize = 8;

type ExportItem = Result<ExportVolumeResponse, Status>;

/// Streams the archive of a volume, followed by an error if it is incomplete. Dropping the stream
/// cancels the export.
pub(super) fn export(
    volumes: Volumes,
    request: ExportVolumeRequest,
) -> Responses<ExportVolumeResponse> {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let exporting = async move {
        let message = |chunk| ExportVolumeResponse { chunk };
        let writer = ChunkWriter { responses: sender.clone(), message };
        let pauses_containers = !request.no_pause;
        if let Err(error) = volumes.export(&request.name, pauses_containers, writer).await {
            // The client may have disconnected.
            drop(sender.send(Err(status::of(error))).await);
        }
    };
    // This stream yields no items. It makes polling the responses drive the export, without a task.
    let driver = stream::once(exporting).filter_map(|()| std::future::ready(None::<ExportItem>));
    stream::select(ReceiverStream::new(receiver), driver).boxed()
}

/// Imports the archive in the messages of a client.
pub(super) async fn import(
    volumes: &Volumes,
    mut messages: Streaming<ImportVolumeRequest>,
) -> Reply<ImportVolumeResponse> {
    let missing =
        || Status::invalid_argument("the first message of an import must contain its name");
    let ImportVolumeRequest { name, replace, chunk: first_chunk } =
        messages.message().await?.ok_or_else(missing)?;
    let chunks = messages.map(|message| message.map(|message| message.chunk)).boxed();
    let replaced =
        with_reader(first_chunk, chunks, |archive| volumes.import(name, replace, archive)).await?;
    Ok(ImportVolumeResponse { replaced: Some(replaced.into()) })
}

/// Runs `work` with a reader for the chunks of a request. A failure of the stream becomes a read
/// error, so that the partial data of a disconnected client is not accepted.
pub(super) async fn with_reader<T, F: Future<Output = Result<T, worker_api::Error>>>(
    first_chunk: Vec<u8>,
    chunks: BoxStream<'static, Result<Vec<u8>, Status>>,
    work: impl FnOnce(Box<dyn Read + Send>) -> F,
) -> Result<T, Status> {
    let (feed, reader) = chunk_channel();
    let feeding = async move {
        // This closes the channel when it returns, which marks the end of the data.
        feed_archive(feed, Some(first_chunk), chunks, std::convert::identity).await;
        // Only the work may end the `select!`, which then does not wait for more input.
        std::future::pending::<std::convert::Infallible>().await
    };
    tokio::select! {
        result = work(Box::new(reader)) => result.map_err(status::of),
        never = feeding => match never {},
    }
}
