//! Connects to hosts with several addresses, of which some may never answer. Attempts overlap, as
//! in Happy Eyeballs (RFC 8305).

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::net::TcpStream;

use crate::lookup_host;

/// Delay before the next address is tried too. Hosts often have an unreachable IPv6 address.
const NEXT_ADDRESS_DELAY: Duration = Duration::from_millis(300);

/// Resolves a host, and connects to its addresses like [`dial`].
pub async fn dial_host(host: &str, port: u16) -> io::Result<TcpStream> {
    dial_any(lookup_host(host, port).await?).await
}

/// Connects to the first of these IP addresses that accepts, and sets `TCP_NODELAY`, so that small
/// requests are sent at once. If all attempts fail, returns the error of the last one.
pub async fn dial(ips: &[IpAddr], port: u16) -> io::Result<TcpStream> {
    dial_any(ips.iter().map(|ip| (*ip, port).into()).collect()).await
}

/// Starts the next attempt when one fails, or after `NEXT_ADDRESS_DELAY`. Earlier ones continue.
async fn dial_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let mut untried = addresses.into_iter();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::other("the host has no address");
    loop {
        match untried.next() {
            Some(address) => attempts.push(TcpStream::connect(address)),
            None if attempts.is_empty() => return Err(last_error),
            None => {}
        }
        tokio::select! {
            Some(result) = attempts.next() => match result {
                Ok(stream) => {
                    stream.set_nodelay(true)?;
                    return Ok(stream);
                }
                Err(error) => last_error = error,
            },
            () = tokio::time::sleep(NEXT_ADDRESS_DELAY), if untried.len() > 0 => {}
        }
    }
}
