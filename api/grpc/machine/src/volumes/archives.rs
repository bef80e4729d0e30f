//! Archives of volumes in streams of messages.

use std::io::{self, Write};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use proto::daemon::{ExportVolumeRequest, ExportVolumeResponse, ImportVolumeRequest};
use proto::rpc::{Responses, Streaming};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use worker_api::images::chunk_channel;
use worker_api::volumes::Volumes;

use crate::status;

/// Maximum number of chunks that wait for the client.
const CHUNKS_MAX: usize = 8;
/// Maximum size of a chunk in bytes.
const CHUNK_BYTES_MAX: usize = 256 << 10;

type Chunk = Result<ExportVolumeResponse, Status>;

/// Streams the archive of a volume, followed by an error if it is incomplete. Dropping the stream
/// cancels the export.
pub(super) fn export(
    volumes: Volumes,
    request: ExportVolumeRequest,
) -> Responses<ExportVolumeResponse> {
    let (chunks, received) = mpsc::channel(CHUNKS_MAX);
    let exporting = async move {
        let writer = ChunkWriter(chunks.clone());
        let pauses_containers = !request.no_pause;
        let exported = volumes.export(&request.name, pauses_containers, writer);
        if let Err(error) = exported.await {
            // The client may have disconnected.
            drop(chunks.send(Err(status::of(error))).await);
        }
    };
    // This stream yields no items. It makes polling the responses drive the export, without a task.
    let driver = stream::once(exporting).filter_map(|()| std::future::ready(None::<Chunk>));
    stream::select(ReceiverStream::new(received), driver).boxed()
}

/// Imports the archive in the messages of a client.
pub(super) async fn import(
    volumes: &Volumes,
    mut messages: Streaming<ImportVolumeRequest>,
) -> Result<(), Status> {
    let missing =
        || Status::invalid_argument("the first message of an import must contain its name");
    let ImportVolumeRequest { name, replace, chunk } =
        messages.message().await?.ok_or_else(missing)?;
    let (feed, archive) = chunk_channel();
    let feeding = async move {
        let mut next = Some(Ok(chunk));
        while let Some(chunk) = next {
            // A failure of the stream becomes a read error, so that the partial archive of a
            // disconnected client is not accepted.
            let chunk =
                chunk.map_err(|status: Status| io::Error::other(status.message().to_owned()));
            if feed.send(chunk.map(Bytes::from)).await.is_err() {
                break;
            }
            let message = messages.message().await.transpose();
            next = message.map(|message| message.map(|message| message.chunk));
        }
        // Closing the channel marks the end of the archive.
        drop(feed);
        std::future::pending::<std::convert::Infallible>().await
    };
    // Only the import ends this `select`, so its error is returned without waiting for more input.
    tokio::select! {
        imported = volumes.import(name, replace, archive) => imported.map_err(status::of),
        never = feeding => match never {},
    }
}

/// Sends an archive in chunks.
struct ChunkWriter(mpsc::Sender<Chunk>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK_BYTES_MAX);
        let chunk = bytes[..length].to_vec();
        let sent = self.0.blocking_send(Ok(ExportVolumeResponse { chunk }));
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
