//! Accepts TLS connections, so that a flood of them neither locks out other nodes nor delays
//! heartbeats. A connection passes four stages:
//!
//! 1. It waits in the `HandshakeQueue`, which serves addresses in turn and prefers managers.
//! 2. It takes a token from a `Bucket`, which limits the rate of all handshakes.
//! 3. Its handshake runs in an async task, for at most [`HANDSHAKE_TIMEOUT`]. If too many
//!    handshakes run, in total or for its address, the oldest of them is canceled.
//! 4. It enters [`Connections`], which limits the connections of each peer and closes unused ones.
//!
//! All limits count an IPv6 /64 network as one address, because one *subscriber* controls it.
//!
//! A client needs no certificate here: [`crate::authorize`] decides about each of its requests. In
//! this example, the bucket is empty while host A opens 1000 connections and worker B opens one:
//!
//! ```text
//! queue        A: its newest 64 connections (the older ones are closed)    B: 1 connection
//! handshakes   A, B, A, A, ... at 400 per second
//! ```

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, Interval, interval, sleep, timeout};
use tokio_util::sync::CancellationToken;
use types::Timestamp;

use super::connections::Connections;
use super::handshake_queue::{HandshakeQueue, Priority};
use super::rejection_log::RejectionLog;
use super::{CertificateRejection, Error, ServerTls, TlsConn, refusal, socket};
use crate::limits::{Bucket, subscriber};

/// Timeout of a handshake.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of concurrent handshakes. Beyond it the oldest is canceled. A valid handshake
/// takes milliseconds, so this only affects clients that connect and stay silent.
pub const HANDSHAKES_MAX: usize = 256;
/// Maximum time to wait until a rejected client closes the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum number of bytes to read and discard from a rejected client.
const DISCARDED_BYTES_MAX: u64 = 256 * 1024;
/// Delay after a failed `accept`, usually because file descriptors are exhausted.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Maximum burst of new handshakes, and their rate per second. About 1100 per second saturate a
/// processor, so the limit keeps handshakes from delaying heartbeats.
const HANDSHAKE_BURST: u32 = 64;
const HANDSHAKES_PER_SECOND: u32 = 400;
/// Maximum number of concurrent handshakes per address. Beyond it the address's oldest is canceled.
const HANDSHAKES_PER_ADDRESS_MAX: usize = 64;
/// Interval between checks for expired connections.
const EXPIRE_PERIOD: Duration = Duration::from_secs(1);

/// The settings and the cluster state with which a listener accepts connections.
#[derive(Clone)]
pub struct AcceptPolicy {
    /// Whether to use a larger read buffer, which saves system calls for large requests.
    pub is_bulk: bool,
    pub connections: Connections,
    /// Returns true for addresses of managers, whose connections have priority.
    pub is_manager: Arc<dyn Fn(IpAddr) -> bool + Send + Sync>,
}

/// Accepts connections until `shutdown`. For use with tonic's `serve_with_incoming`.
///
/// The stream yields a connection after its handshake, when its certificate has been verified and
/// parsed. Failed handshakes are logged and do not end the stream. Each connection uses the current
/// identity, so [`super::Tls::swap`] does not require a restart.
///
/// Dropping the stream closes the listener and cancels all handshakes.
pub fn incoming(
    listener: TcpListener,
    tls: impl ServerTls,
    policy: AcceptPolicy,
    shutdown: CancellationToken,
) -> impl Stream<Item = io::Result<TlsConn>> + Send {
    let accept_loop = AcceptLoop {
        listener,
        tls,
        policy,
        shutdown,
        waiting: HandshakeQueue::default(),
        bucket: Bucket::new(HANDSHAKE_BURST, HANDSHAKES_PER_SECOND, Instant::now()),
        handshakes: JoinSet::new(),
        rejections: RejectionLog::default(),
        running: VecDeque::new(),
        expiry: interval(EXPIRE_PERIOD),
    };
    futures::stream::unfold(accept_loop, |mut accept_loop| async {
        accept_loop.next().await.map(|connection| (Ok(connection), accept_loop))
    })
}

struct AcceptLoop<T> {
    listener: TcpListener,
    tls: T,
    policy: AcceptPolicy,
    shutdown: CancellationToken,
    waiting: HandshakeQueue<(TcpStream, SocketAddr)>,
    bucket: Bucket,
    handshakes: JoinSet<Result<TlsConn, (SocketAddr, Error)>>,
    rejections: RejectionLog,
    /// The subscriber and the cancellation handle of each handshake, oldest first. Finished
    /// handshakes are removed when the next one starts.
    running: VecDeque<(IpAddr, AbortHandle)>,
    expiry: Interval,
}

impl<T: ServerTls> AcceptLoop<T> {
    async fn next(&mut self) -> Option<TlsConn> {
        loop {
            self.start_handshakes();
            let until_token = self.bucket.time_until_token(Instant::now());
            tokio::select! {
                () = self.shutdown.cancelled() => return None,
                Some(result) = self.handshakes.join_next() => match result {
                    Ok(Ok(connection)) => return Some(connection),
                    Ok(Err((remote_addr, error))) => self.log_failure(remote_addr, &error),
                    // The handshake was canceled to make room for a newer one, or has panicked.
                    Err(_) => {}
                },
                accepted = self.listener.accept() => match accepted {
                    // A listener for both families sees 192.0.2.1 as ::ffff:192.0.2.1.
                    Ok((stream, addr)) => {
                        self.enqueue(stream, SocketAddr::new(addr.ip().to_canonical(), addr.port()));
                    }
                    Err(error) => {
                        tracing::warn!(%error, "failed to accept connection");
                        sleep(ACCEPT_RETRY_DELAY).await;
                    }
                },
                // Wakes the loop when the bucket has a token for the next waiting connection.
                () = sleep(until_token), if !self.waiting.is_empty() => {}
                _ = self.expiry.tick() => {
                    let connections = &self.policy.connections;
                    connections.expire(Instant::now(), Timestamp::now());
                }
            }
        }
    }

    fn enqueue(&mut self, stream: TcpStream, remote_addr: SocketAddr) {
        let subscriber_ip = subscriber(remote_addr.ip());
        let is_manager = (self.policy.is_manager)(remote_addr.ip());
        let priority = if is_manager { Priority::Manager } else { Priority::Other };
        self.waiting.push(subscriber_ip, priority, (stream, remote_addr));
    }

    fn start_handshakes(&mut self) {
        while !self.waiting.is_empty() && self.bucket.take(Instant::now()) {
            if let Some((stream, remote_addr)) = self.waiting.pop() {
                self.start_handshake(stream, remote_addr);
            }
        }
    }

    fn start_handshake(&mut self, stream: TcpStream, remote_addr: SocketAddr) {
        let subscriber_ip = subscriber(remote_addr.ip());
        self.running.retain(|(_, handle)| !handle.is_finished());
        let of_same_subscriber = self.running.iter().filter(|(other, _)| *other == subscriber_ip);
        if of_same_subscriber.count() >= HANDSHAKES_PER_ADDRESS_MAX {
            self.abort_oldest(|other| other == subscriber_ip);
        } else if self.running.len() >= HANDSHAKES_MAX {
            self.abort_oldest(|_| true);
        }
        let tls = self.tls.clone();
        let connections = self.policy.connections.clone();
        // A capacity of 1 turns the buffer off, because larger reads bypass it.
        let capacity = if self.policy.is_bulk { super::BULK_BYTES } else { 1 };
        let stream = BufReader::with_capacity(capacity as usize, stream);
        let handle = self.handshakes.spawn(async move {
            let result = handshake(stream, remote_addr, &tls, &connections).await;
            result.map_err(|error| (remote_addr, error))
        });
        self.running.push_back((subscriber_ip, handle));
    }

    /// Logs the rejection of a client's certificate as a warning, at a limited rate. Other
    /// failures, such as a client that disconnects, are logged at debug level.
    fn log_failure(&mut self, remote_addr: SocketAddr, error: &Error) {
        let source = std::error::Error::source(error).map(ToString::to_string);
        let is_rejection = matches!(error, Error::Certificate { .. })
            || matches!(refusal(error), Some(CertificateRejection::TheirCertificate(_)));
        if !is_rejection {
            tracing::debug!(%remote_addr, %error, source, "handshake failed");
        } else if let Some(suppressed_count) = self.rejections.record(Instant::now()) {
            tracing::warn!(
                %remote_addr, %error, source, unlogged = suppressed_count, "rejected connection"
            );
        }
    }

    fn abort_oldest(&mut self, is_candidate: impl Fn(IpAddr) -> bool) {
        let oldest =
            self.running.iter().position(|(subscriber_ip, _)| is_candidate(*subscriber_ip));
        if let Some((_, handle)) = oldest.and_then(|index| self.running.remove(index)) {
            handle.abort();
        }
    }
}

async fn handshake(
    stream: BufReader<TcpStream>,
    remote_addr: SocketAddr,
    tls: &impl ServerTls,
    connections: &Connections,
) -> Result<TlsConn, Error> {
    let addr = remote_addr.to_string();
    let tcp = stream.get_ref();
    // For clients that verify the address, the certificate must name the one that they dialed.
    let acceptor = match socket::tune(tcp).and_then(|()| tcp.local_addr()) {
        Ok(local) => tls.acceptor_at(local.ip().to_canonical())?,
        Err(source) => return Err(Error::Connect { addr, source }),
    };
    match timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream).into_fallible()).await {
        Ok(Ok(stream)) => TlsConn::new(stream, remote_addr, connections)
            .map_err(|source| Error::Certificate { addr, source }),
        Ok(Err((source, stream))) => {
            // The handshake has already failed, so an error while closing does not matter.
            let _ = timeout(CLOSE_TIMEOUT, close_gracefully(stream.into_inner())).await;
            Err(Error::Handshake { addr, source })
        }
        Err(_) => Err(Error::Timeout { addr, after: HANDSHAKE_TIMEOUT }),
    }
}

/// Closes the connection so that the peer receives the alert with the reason.
///
/// If a socket with unread data is closed, the kernel sends a reset, which can overtake the alert.
/// With TLS 1.3, the client considers the handshake complete at this point and has usually sent
/// data.
async fn close_gracefully(mut stream: TcpStream) -> io::Result<()> {
    stream.shutdown().await?;
    let mut unread = stream.take(DISCARDED_BYTES_MAX);
    tokio::io::copy(&mut unread, &mut tokio::io::sink()).await?;
    Ok(())
}
