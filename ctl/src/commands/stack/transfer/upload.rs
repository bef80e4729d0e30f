//! Streams an offer and its files to a node, with constant memory.

use std::io::{self, BufWriter, Write};

use ctl_client::error::Error;
use failure::chain;
use project_files::Source;
use proto::daemon::ProjectFilesRequest;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

const CHUNK_BYTES_MAX: usize = 256 << 10;
const QUEUED_CHUNKS_MAX: usize = 4;

/// Runs `call` while a thread reads the files. `count` gets the size of each chunk.
pub(super) async fn upload<T>(
    volume: &str,
    source: &Source,
    count: impl Fn(usize),
    call: impl AsyncFnOnce(ReceiverStream<ProjectFilesRequest>) -> Result<T, tonic::Status>,
) -> Result<T, Error> {
    let (chunk_sender, mut chunks) = mpsc::channel::<Vec<u8>>(QUEUED_CHUNKS_MAX);
    let (request_sender, requests) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let source = source.clone();
    let reading = tokio::task::spawn_blocking(move || {
        source.write(&mut BufWriter::with_capacity(CHUNK_BYTES_MAX, ChunkWriter(chunk_sender)))
    });
    let sending = async move {
        let mut request = ProjectFilesRequest { volume: volume.to_owned(), chunk: vec![] };
        while request_sender.send(request).await.is_ok() {
            let Some(chunk) = chunks.recv().await else {
                let read = reading.await.map_err(|error| Error::Failed(error.to_string()))?;
                return read.map_err(|error| Error::Failed(chain(&error)));
            };
            count(chunk.len());
            request = ProjectFilesRequest { volume: String::new(), chunk };
        }
        // The node has stopped reading, and its response has the reason.
        Ok(())
    };
    let response = call(ReceiverStream::new(requests));
    tokio::pin!(response);
    tokio::select! {
        early = &mut response => return Ok(early?),
        sent = sending => sent?,
    }
    Ok(response.await?)
}

struct ChunkWriter(mpsc::Sender<Vec<u8>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK_BYTES_MAX);
        self.0.blocking_send(bytes[..length].to_vec()).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
