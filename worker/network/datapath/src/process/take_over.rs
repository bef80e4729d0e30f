//! Handover between two processes: sockets and state move, queries wait in the sockets.
//!
//! The daemon starts a new release with `--take-over`. This successor connects to the Unix socket
//! of the running process, its predecessor. The state travels as the same requests that a daemon
//! sends:
//!
//! ```text
//! successor                         predecessor
//! HandOver                     ->   stops reading from its sockets and devices
//! applies each item            <-   Item(SetNetwork), Item(SetSandbox) with descriptors, ...
//!                              <-   HandedOver
//! TakenOver                    ->   releases the lock, answers received queries, and exits
//! takes the lock, and binds the Unix socket
//! ```
//!
//! If `TakenOver` does not arrive within [`TIMEOUT`], the predecessor applies the items itself and
//! continues. Messages are not matched by ID here, so their IDs have no meaning.

use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use datapath_client::message::{Empty, Request, RequestKind, Response, ResponseKind};
use fd_socket::Channel;
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::state::{HandoverItem, ProcessState};

/// Time limit for the handover; after it the predecessor continues.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The process that is being replaced. It resumes serving if this value is dropped without
/// [`Self::dismiss`].
pub(super) struct Predecessor {
    channel: Channel,
}

/// Takes over from the process that listens on `socket`.
pub(super) async fn take_over(socket: &Path, state: &Rc<ProcessState>) -> Result<Predecessor> {
    let stream = fd_socket::connect(socket).with_context(|| {
        format!("failed to connect to the process to replace at {}", socket.display())
    })?;
    let mut channel = Channel::new(UnixStream::from_std(stream)?);
    let receive = async {
        send(&mut channel, RequestKind::HandOver(Empty {})).await?;
        loop {
            let frame = channel.receive().await?.context("the process to replace has ended")?;
            match frame.decode::<Response>()?.kind {
                Some(ResponseKind::Item(Request { kind: Some(kind), .. })) => {
                    state.handle_request(kind, frame.descriptors).await?;
                }
                Some(ResponseKind::HandedOver(_)) => return Ok(()),
                Some(ResponseKind::Refused(reason)) => {
                    bail!("the process to replace rejected the request: {reason}")
                }
                // In a downgrade, the predecessor can send items that this release does not know.
                Some(_) | None => {}
            }
        }
    };
    timeout(TIMEOUT, receive).await.context("the process to replace did not respond in time")??;
    Ok(Predecessor { channel })
}

impl Predecessor {
    /// Lets the predecessor exit. Errors are ignored, because it may already have exited.
    pub(super) async fn dismiss(mut self) {
        let _ = send(&mut self.channel, RequestKind::TakenOver(Empty {})).await;
        // The predecessor closes the connection after it has received the message.
        let _ = timeout(TIMEOUT, self.channel.receive()).await;
    }
}

async fn send(channel: &mut Channel, kind: RequestKind) -> io::Result<()> {
    let request = Request { id: 1, kind: Some(kind) };
    channel.send(&request, &[]).await
}

/// Sends the state to the successor and stops this process once the successor has it. On errors
/// this process continues.
pub(super) async fn hand_over(state: &Rc<ProcessState>, channel: &mut Channel) -> io::Result<()> {
    let items = state.hand_over().await.map_err(io::Error::other)?;
    let result = timeout(TIMEOUT, send_items(&items, channel)).await;
    if matches!(result, Ok(Ok(()))) {
        state.exit_as_replaced();
        return Ok(());
    }
    for (request, descriptors) in items {
        if let Some(kind) = request.kind {
            // Resume serving. The item was in effect a moment ago, so no error is expected.
            let _ = state.handle_request(kind, descriptors).await;
        }
    }
    result?
}

/// Sends all items and `HandedOver`, and waits for `TakenOver` from the successor.
async fn send_items(items: &[HandoverItem], channel: &mut Channel) -> io::Result<()> {
    let response = |kind| Response { id: 0, kind: Some(kind) };
    for (request, descriptors) in items {
        let descriptors: Vec<_> = descriptors.iter().map(AsFd::as_fd).collect();
        let item = response(ResponseKind::Item(request.clone()));
        channel.send(&item, &descriptors).await?;
    }
    channel.send(&response(ResponseKind::HandedOver(Empty {})), &[]).await?;
    let frame = channel.receive().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
    match frame.decode::<Request>()?.kind {
        Some(RequestKind::TakenOver(_)) => Ok(()),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
