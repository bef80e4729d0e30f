//! Forwards TCP connections. An error of one does not affect the others.
//!
//! Each connection is one gRPC call: its requests carry the data of the local *client*, and its
//! responses that of the *program* in the container. These cases have a special meaning:
//!
//! ```text
//! the requests end    the client has closed its direction
//! an empty request    the client has reset the connection
//! an empty response   the program has closed its direction
//! ```

use std::io;
use std::time::Duration;

use ctl_client::error::Error;
use ctl_client::output;
use proto::containers::{ForwardRequest, ForwardResponse};
use proto::rpc::Streaming;
use rustix::net::sockopt::set_socket_linger;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::target::{Target, data_request};

const READ_BUFFER_BYTES: usize = 32 << 10;

/// Delay after a failed `accept`, usually because file descriptors are exhausted.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

/// Time for which open connections may still deliver data after the container has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepts and forwards connections until `stop`, then lets the open ones finish for a while.
pub(super) async fn forward(listener: TcpListener, target: Target, stop: &CancellationToken) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((stream, client)) => {
                    let target = target.clone();
                    connections.spawn(async move {
                        if let Err(error) = transfer(stream, &target).await {
                            output::note(format_args!("{client} -> {}: {error}", target.ports));
                        }
                    });
                }
                Err(error) => {
                    output::note(format_args!("failed to accept a connection: {error}"));
                    tokio::time::sleep(ACCEPT_RETRY).await;
                }
            },
            Some(_) = connections.join_next() => {}
            () = stop.cancelled() => break,
        }
    }
    drop(listener);
    let draining = async { while connections.join_next().await.is_some() {} };
    // The wait is limited, because a client may never read its data.
    let _ = tokio::time::timeout(DRAIN_TIMEOUT, draining).await;
}

async fn transfer(mut stream: TcpStream, target: &Target) -> Result<(), Error> {
    stream.set_nodelay(true)?;
    // With a linger time of zero, closing the socket sends a reset. Each early return thus passes
    // the failure on to the client; a clean end restores the default below.
    set_socket_linger(&stream, Some(Duration::ZERO)).map_err(io::Error::from)?;
    let (requests, responses) = target.connect().await?;
    {
        let (reader, writer) = stream.split();
        let mut receiving = std::pin::pin!(receive(responses, writer));
        tokio::select! {
            received = &mut receiving => received?,
            Err(_) = send(reader, requests) => {
                // The client has reset the connection. Canceling the request now would discard the
                // message that resets the program's end.
                drop(receiving.await);
                return Ok(());
            }
        }
    }
    set_socket_linger(&stream, None).map_err(io::Error::from)?;
    Ok(())
}

/// Sends the data of the client to the program, and a reset after an error.
async fn send(mut reader: ReadHalf<'_>, requests: mpsc::Sender<ForwardRequest>) -> io::Result<()> {
    let mut buffer = vec![0; READ_BUFFER_BYTES];
    loop {
        let read = reader.read(&mut buffer).await;
        match read {
            // The end of the requests closes this direction.
            Ok(0) => return Ok(()),
            // Sending fails only after the call has ended, which `receive` reports.
            Ok(count) => drop(requests.send(data_request(&buffer[..count])).await),
            Err(error) => {
                let reset = data_request(&[]);
                drop(requests.send(reset).await);
                return Err(error);
            }
        }
    }
}

/// Sends the data of the program to the client until both directions are closed.
async fn receive(
    mut responses: Streaming<ForwardResponse>,
    mut writer: WriteHalf<'_>,
) -> Result<(), Error> {
    while let Some(ForwardResponse { data }) = responses.message().await? {
        if data.is_empty() { writer.shutdown().await? } else { writer.write_all(&data).await? }
    }
    Ok(())
}
