//! Chooses the address at which this machine reaches a manager that it has no session with.

use std::net::SocketAddr;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use proto::ca::GetRootCertificateResponse;

use crate::node::certificate::fetch_unverified_roots;
use crate::{Error, address};

/// How long only the first address is tried. It is long enough for a busy manager, because the
/// choice determines the default addresses of a joining node.
const HEAD_START: Duration = Duration::from_secs(2);
/// Time limit for the responses of all addresses.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);
/// Enough for the lists of seven managers.
const TEXTS_MAX: usize = 64;

/// Resolves the addresses of managers: IP addresses or host names, with optional ports. The result
/// is not empty.
pub(crate) async fn resolve_all(texts: &[String]) -> Result<Vec<SocketAddr>, Error> {
    if texts.is_empty() || texts.len() > TEXTS_MAX {
        let problem = format!("there are {}: use 1 to {TEXTS_MAX}", texts.len());
        return Err(Error::Field { field: "remote addresses", problem });
    }
    let mut all = vec![];
    for text in texts {
        for addr in resolve(text).await? {
            if !all.contains(&addr) {
                all.push(addr);
            }
        }
    }
    Ok(all)
}

async fn resolve(text: &str) -> Result<Vec<SocketAddr>, Error> {
    let remote = address::parse_remote(text);
    // IPv6 addresses contain letters too, so a text that parses or has brackets is not a name.
    let has_letter = text.contains(|symbol: char| symbol.is_ascii_alphabetic());
    let is_name = remote.is_err() && has_letter && !text.contains(['[', ' ']);
    let host_and_port = match text.split_once(':') {
        Some((host, port)) => port.parse::<u16>().ok().map(|port| (host, port)),
        None => Some((text, address::PORT_DEFAULT)),
    };
    let Some((host, port)) = host_and_port.filter(|_| is_name) else { return Ok(vec![remote?]) };
    let failed = |source| Error::Lookup { host: host.to_owned(), source };
    let mut found = background::lookup_host(host, port).await.map_err(failed)?;
    if found.is_empty() {
        return Err(failed(std::io::ErrorKind::NotFound.into()));
    }
    // Nodes prefer IPv4 for their own addresses, too.
    found.sort_by_key(SocketAddr::is_ipv6);
    Ok(found)
}

/// The address of a manager whose introduction passes `is_wanted`, preferably the first one. A
/// private address can belong to another swarm in the network of this machine.
pub(crate) async fn responding(
    addrs: &[SocketAddr],
    is_wanted: &(dyn Fn(&GetRootCertificateResponse) -> bool + Sync),
) -> Option<SocketAddr> {
    let ask = |addr: SocketAddr| async move {
        let introduction = fetch_unverified_roots(&addr.to_string()).await.ok()?;
        is_wanted(&introduction).then_some(addr)
    };
    let (first, others) = addrs.split_first()?;
    let mut attempts: FuturesUnordered<_> = [ask(*first)].into_iter().collect();
    if let Ok(Some(Some(addr))) = tokio::time::timeout(HEAD_START, attempts.next()).await {
        return Some(addr);
    }
    attempts.extend(others.iter().copied().map(ask));
    let mut responses = attempts.filter_map(std::future::ready);
    tokio::time::timeout(RESPONSE_TIMEOUT, responses.next()).await.ok()?
}

/// The addresses for a message, such as `10.0.0.1:2377 or 10.0.0.2:2377`.
pub(crate) fn describe(addrs: &[SocketAddr]) -> String {
    addrs.iter().map(ToString::to_string).collect::<Vec<_>>().join(" or ")
}
