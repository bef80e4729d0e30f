//! DNS over TCP, where each message is preceded by its length in two bytes.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::answer::{Outcome, Transport};
use super::server::{Sandbox, Shared};

/// Maximum number of connections from one container's network namespace; further ones are closed.
const CONNECTIONS_MAX: usize = 64;

/// Time limit for receiving a query and for sending a response (RFC 7766 recommends a few seconds).
const IO_TIMEOUT: Duration = Duration::from_secs(10);

/// Delay after `accept` has failed, usually at the limit of open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections until dropped.
pub(super) async fn serve(shared: &Rc<Shared>, sandbox: &Rc<Sandbox>) {
    loop {
        let Ok((stream, _)) = sandbox.tcp.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };
        if sandbox.tcp_connection_count.get() >= CONNECTIONS_MAX {
            continue;
        }
        sandbox.tcp_connection_count.update(|count| count + 1);
        let tasks = &shared.tasks;
        let shared = Rc::clone(shared);
        let sandbox = Rc::clone(sandbox);
        tasks.spawn_local(async move {
            // After a timeout or an I/O error, closing the connection is all that remains to do.
            let _ = serve_connection(&shared, &sandbox, stream).await;
            sandbox.tcp_connection_count.update(|count| count - 1);
        });
    }
}

/// Answers the queries of a connection one after the other.
async fn serve_connection(
    shared: &Shared,
    sandbox: &Sandbox,
    mut stream: TcpStream,
) -> io::Result<()> {
    loop {
        let query = tokio::select! {
            query = timeout(IO_TIMEOUT, receive(&mut stream)) => query??,
            () = sandbox.stop.cancelled() => return Ok(()),
        };
        let outcome = match shared.answer(sandbox, &query, Transport::Tcp) {
            Outcome::Forward => {
                let forwarder = sandbox.forwarder();
                shared.forward(&forwarder, &query, Transport::Tcp).await
            }
            outcome @ (Outcome::Reply(_) | Outcome::Ignore) => outcome,
        };
        // Without a response, closing the connection keeps the client from waiting for one.
        let Outcome::Reply(reply) = outcome else { return Ok(()) };
        let length = u16::try_from(reply.len()).map_err(|_| io::ErrorKind::InvalidData)?;
        let framed = [&length.to_be_bytes()[..], &reply[..]].concat();
        timeout(IO_TIMEOUT, stream.write_all(&framed)).await??;
    }
}

async fn receive(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = stream.read_u16().await?;
    let mut query = vec![0; usize::from(length)];
    stream.read_exact(&mut query).await?;
    Ok(query)
}
