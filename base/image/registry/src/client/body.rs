//! Content of requests, and the time limits while it is sent.

use std::io;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::stream::{Stream, try_unfold};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Empty, Full, StreamBody};
use hyper::body::Frame;
use oci::{Digest, Hasher};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::sync::watch;
use tokio::time::error::Elapsed;
use tokio::time::timeout;

use super::transport::Timeouts;

/// The content that hyper sends.
pub(crate) type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Size of the parts in which a file is read.
const READ_BYTES: usize = 256 << 10;

#[derive(Clone)]
pub(crate) enum Content {
    Empty,
    Bytes(Bytes),
    File(FileContent),
}

/// A file to upload, with the size and digest that it must have.
#[derive(Clone)]
pub(crate) struct FileContent {
    pub(crate) path: PathBuf,
    pub(crate) size: u64,
    pub(crate) digest: Digest,
    /// Publishes the number of bytes that have been sent, for progress and the idle timeout.
    pub(crate) sent: Arc<watch::Sender<u64>>,
}

impl Content {
    pub(crate) fn len(&self) -> u64 {
        match self {
            Self::Empty => 0,
            Self::Bytes(bytes) => bytes.len() as u64,
            Self::File(file) => file.size,
        }
    }

    pub(crate) fn body(&self) -> Body {
        match self {
            Self::Empty => Empty::new().map_err(|never| match never {}).boxed_unsync(),
            Self::Bytes(bytes) => {
                Full::new(bytes.clone()).map_err(|never| match never {}).boxed_unsync()
            }
            Self::File(file) => StreamBody::new(file.clone().frames()).boxed_unsync(),
        }
    }

    /// Waits for the response to a request with this content. An upload may take any time while it
    /// makes progress. After the last byte, the registry gets `limits.store` to store the blob.
    pub(crate) async fn await_response<T>(
        &self,
        response: impl Future<Output = T>,
        limits: &Timeouts,
    ) -> Result<T, Elapsed> {
        let Self::File(file) = self else { return timeout(limits.response, response).await };
        let mut response = pin!(response);
        let mut sent = file.sent.subscribe();
        loop {
            let is_complete = *sent.borrow_and_update() == file.size;
            let limit = if is_complete { limits.store } else { limits.idle };
            tokio::select! {
                answer = &mut response => return Ok(answer),
                change = timeout(limit, sent.changed()) => change?.expect("`self` has a sender"),
            }
        }
    }
}

impl FileContent {
    /// Streams the file from its start. Fails before the last frame if the digest is wrong.
    fn frames(self) -> impl Stream<Item = io::Result<Frame<Bytes>>> + Send + 'static {
        self.sent.send_replace(0);
        // The state is the file once it is open, the hash of the bytes so far, and their number.
        let start = (None::<tokio::fs::File>, Hasher::default(), 0_u64);
        try_unfold(start, move |(file, mut hasher, offset)| {
            let content = self.clone();
            async move {
                if offset == content.size {
                    return Ok(None);
                }
                let mut file = match file {
                    Some(file) => file,
                    None => tokio::fs::File::open(&content.path).await?,
                };
                let remaining = usize::try_from(content.size - offset).unwrap_or(usize::MAX);
                let bytes = read_part(&mut file, remaining.min(READ_BYTES)).await?;
                let offset = offset + bytes.len() as u64;
                hasher.update(&bytes);
                // Some registries store a blob without comparing its digest.
                if offset == content.size {
                    let (digest, _len) = hasher.clone().finish();
                    if digest != content.digest {
                        return Err(io::Error::other("the file does not have the expected digest"));
                    }
                }
                content.sent.send_replace(offset);
                Ok(Some((Frame::data(bytes), (Some(file), hasher, offset))))
            }
        })
    }
}

async fn read_part(file: &mut (impl AsyncRead + Unpin), bytes_max: usize) -> io::Result<Bytes> {
    let mut buffer = BytesMut::with_capacity(bytes_max);
    if file.take(bytes_max as u64).read_buf(&mut buffer).await? == 0 {
        return Err(io::Error::other("the file is shorter than expected"));
    }
    Ok(buffer.freeze())
}
