//! Copies bytes between upgraded connections, such as WebSockets. Most are silent most of the time,
//! so they only have a buffer while they wait to write it.

use std::io::{self, Cursor};
use std::mem::MaybeUninit;
use std::pin::Pin;

use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf, split};

use crate::body::Download;

/// The size of one record of TLS.
const CHUNK_BYTES: usize = 16 << 10;

/// The request stays open as long as `download` lives. Either side may end the connection in any
/// way, which is `None`.
pub(crate) async fn relay(upgrade: OnUpgrade, mut download: Download) -> Option<()> {
    let (from_client, to_client) = split(TokioIo::new(upgrade.await.ok()?));
    let (first_bytes, task) = download.link()?.upgraded()?;
    let (from_task, to_task) = split(task);
    let from_task = Cursor::new(first_bytes).chain(from_task);
    tokio::try_join!(copy(from_client, to_task), copy(from_task, to_client)).map(drop).ok()
}

async fn copy(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
    loop {
        let reading = std::future::poll_fn(|cx| {
            let mut space = [MaybeUninit::uninit(); CHUNK_BYTES];
            let mut buffer = ReadBuf::uninit(&mut space);
            Pin::new(&mut from).poll_read(cx, &mut buffer).map_ok(|()| buffer.filled().to_vec())
        });
        let chunk = reading.await?;
        if chunk.is_empty() {
            return to.shutdown().await;
        }
        to.write_all(&chunk).await?;
        to.flush().await?;
    }
}
