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

type ExportItem = Result<ExportVolumeResponse, Status>;

/// Streams the archive of a volume, followed by an error if it is incomplete. Dropping the stream
/// cancels the export.
pub(super) fn export(
    volumes: Volumes,
    request: ExportVolumeRequest,
) -> Responses<ExportVolumeResponse> {
    let (sender, receiver) = mpsc::channel(CHUNKS_MAX);
    let exporting = async move {
        let writer = ChunkWriter(sender.clone());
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
) -> Result<(), Status> {
    let missing =
        || Status::invalid_argument("the first message of an import must contain its name");
    let ImportVolumeRequest { name, replace, chunk: first_chunk } =
        messages.message().await?.ok_or_else(missing)?;
    let (feed, archive) = chunk_channel();
    let feeding = async move {
        let mut next = Some(Ok(Bytes::from(first_chunk)));
        // A failed send means that the import has ended.
        while let Some(chunk) = next
            && feed.send(chunk).await.is_ok()
        {
            next = next_chunk(&mut messages).await;
        }
        // Closing the channel marks the end of the archive.
        drop(feed);
        // Only the import may end the `select!`, which then does not wait for more input.
        std::future::pending::<std::convert::Infallible>().await
    };
    tokio::select! {
        imported = volumes.import(name, replace, archive) => imported.map_err(status::of),
        never = feeding => match never {},
    }
}

/// The next chunk of an archive; `None` at its end. A failure of the stream becomes a read error,
/// so that the partial archive of a disconnected client is not accepted.
async fn next_chunk(messages: &mut Streaming<ImportVolumeRequest>) -> Option<io::Result<Bytes>> {
    match messages.message().await {
        Ok(message) => Some(Ok(message?.chunk.into())),
        Err(status) => Some(Err(io::Error::other(status.message().to_owned()))),
    }
}

/// Sends an archive in chunks. It blocks, so it must not be used on a thread of the async runtime.
struct ChunkWriter(mpsc::Sender<ExportItem>);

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
