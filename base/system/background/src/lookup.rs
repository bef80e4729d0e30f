//! Resolves host names with the C library, which cannot be interrupted.
//!
//! A lookup takes ten seconds or more if the DNS server does not answer. In tokio's thread pool, it
//! would delay the work on disks, and the end of the process.

use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};

use tokio::sync::Semaphore;

use crate::on_thread;

/// The most lookups that run at the same time, including those whose callers have given up.
const LOOKUPS_MAX: usize = 64;

static LOOKUPS: Semaphore = Semaphore::const_new(LOOKUPS_MAX);

/// The addresses of `host`, which is a name or an IP address.
pub async fn lookup_host(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(vec![(ip, port).into()]);
    }
    let target = (host.to_owned(), port);
    run_limited(&LOOKUPS, move || Ok(target.to_socket_addrs()?.collect())).await
}

/// Runs `work` on its own thread, which holds one of `permits` until it ends.
async fn run_limited<T: Send + 'static>(
    permits: &'static Semaphore,
    work: impl FnOnce() -> T + Send + 'static,
) -> T {
    let permit = permits.acquire().await.expect("the semaphore is never closed");
    on_thread(move || {
        let _permit = permit;
        work()
    })
    .await
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn names_and_addresses_get_the_port() {
        assert_eq!(lookup_host("::1", 80).await.unwrap(), ["[::1]:80".parse().unwrap()]);
        let found = lookup_host("localhost", 80).await.unwrap();
        assert!(found.contains(&"127.0.0.1:80".parse().unwrap()), "{found:?}");
    }

    #[test]
    fn abandoned_lookup_keeps_its_permit_but_not_the_runtime() {
        static PERMITS: Semaphore = Semaphore::const_new(1);
        let new_runtime = || tokio::runtime::Builder::new_current_thread().build().unwrap();
        let (answer, silent_server) = std::sync::mpsc::sync_channel::<()>(1);
        let runtime = new_runtime();
        let lookup = run_limited(&PERMITS, move || silent_server.recv());
        assert_eq!(runtime.block_on(async { lookup.now_or_never() }), None);
        drop(runtime);
        assert_eq!(PERMITS.available_permits(), 0);

        answer.send(()).unwrap();
        assert_eq!(new_runtime().block_on(run_limited(&PERMITS, || 7)), 7);
    }
}
