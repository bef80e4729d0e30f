//! Uploads files to the daemon in chunks.

use std::path::{Path, PathBuf};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::error::Error;

/// Well below gRPC's default limit of 4 MiB for a message.
const CHUNK_BYTES_MAX: usize = 1 << 20;
const QUEUED_MESSAGES_MAX: usize = 4;

/// Messages with the content of a file, and the reader that produces them.
pub struct Upload<M> {
    messages: ReceiverStream<M>,
    reader: Reader<M>,
}

struct Reader<M> {
    input: Box<dyn AsyncRead + Unpin>,
    sender: mpsc::Sender<M>,
    path: PathBuf,
}

impl<M> Upload<M> {
    /// Opens a file, or standard input for `-`.
    pub async fn open(path: &Path) -> Result<Self, Error> {
        let input: Box<dyn AsyncRead + Unpin> = if path == Path::new("-") {
            Box::new(tokio::io::stdin())
        } else {
            let file = tokio::fs::File::open(path).await.map_err(Error::at(path))?;
            Box::new(file)
        };
        let (sender, receiver) = mpsc::channel(QUEUED_MESSAGES_MAX);
        let reader = Reader { input, sender, path: path.to_owned() };
        Ok(Self { messages: ReceiverStream::new(receiver), reader })
    }

    /// Runs `call`, a request with a stream of messages, while the file is read. `make_message`
    /// gets `None` for the first message, which carries only options, and then each chunk.
    pub async fn run<T>(
        self,
        make_message: impl Fn(Option<Bytes>) -> M,
        call: impl AsyncFnOnce(ReceiverStream<M>) -> Result<T, tonic::Status>,
    ) -> Result<T, Error> {
        let Self { messages, reader } = self;
        let sending = reader.send_file(make_message);
        let response = call(messages);
        tokio::pin!(response, sending);
        // The daemon can respond before the end of the file, for example with an error.
        tokio::select! {
            early = &mut response => return Ok(early?),
            result = &mut sending => result?,
        }
        Ok(response.await?)
    }
}

impl<M> Reader<M> {
    /// Sends the file. Dropping the sender ends the messages, which marks the end of the file.
    /// After a read error, the sender is therefore leaked: the messages stay open until the
    /// connection closes, so the daemon never accepts a partial file.
    async fn send_file(mut self, make_message: impl Fn(Option<Bytes>) -> M) -> Result<(), Error> {
        let result = self.send_all(make_message).await;
        if result.is_err() {
            std::mem::forget(self.sender);
        }
        result
    }

    /// The receiver is closed only if the request has failed, whose error the caller reports.
    async fn send_all(&mut self, make_message: impl Fn(Option<Bytes>) -> M) -> Result<(), Error> {
        if self.sender.send(make_message(None)).await.is_err() {
            return Ok(());
        }
        loop {
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES_MAX);
            let read = self.input.read_buf(&mut chunk).await;
            let len = read.map_err(Error::at(&self.path))?;
            if len == 0 || self.sender.send(make_message(Some(chunk.freeze()))).await.is_err() {
                return Ok(());
            }
        }
    }
}
