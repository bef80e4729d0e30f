//! Continuous requests from outside the cluster, to detect lost ones.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use parking_lot::Mutex;

use crate::Lab;
use crate::calls::{Caller, Conversation, whoami};

/// Number of clients that open a connection per request.
const RECONNECTING_CLIENTS: usize = 8;
const RECONNECTING_PAUSE: Duration = Duration::from_millis(20);

/// Time between requests on a persistent connection.
const PERSISTENT_PAUSE: Duration = Duration::from_millis(100);

/// Clients that send requests until [`Load::stop`].
pub struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Result<()>>>,
    started: Instant,
}

/// The stop flag of all clients, and their results so far. See [`Outcome`] for the counters.
#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    responses: AtomicU64,
    reconnects: AtomicU64,
    lost: Mutex<Vec<String>>,
    versions: Mutex<BTreeSet<String>>,
}

#[derive(Debug)]
pub struct Outcome {
    pub responses: u64,
    pub lasted: Duration,
    /// Persistent connections that the service closed gracefully.
    pub reconnects: u64,
    /// Errors of failed requests.
    pub lost: Vec<String>,
}

impl Load {
    /// Starts to send requests to all addresses, on new connections and on one persistent
    /// connection per address.
    #[must_use]
    pub fn start(lab: &Lab, servers: &[SocketAddr]) -> Self {
        let shared = Arc::new(Shared::default());
        let started = Instant::now();
        // Each client is a thread on the host outside of the cluster.
        let mut clients = Vec::new();
        for number in 0..RECONNECTING_CLIENTS {
            let shared = Arc::clone(&shared);
            let servers = servers.to_vec();
            clients.push(
                lab.stay_outside(move || reconnecting_client(&shared, &servers, number, started)),
            );
        }
        for &server in servers {
            let shared = Arc::clone(&shared);
            clients.push(lab.stay_outside(move || persistent_client(&shared, server, started)));
        }
        Self { shared, clients, started }
    }

    /// Successful requests so far.
    pub fn responses(&self) -> u64 {
        self.shared.responses.load(Ordering::Relaxed)
    }

    /// Persistent connections that the service has closed gracefully so far.
    pub fn reconnects(&self) -> u64 {
        self.shared.reconnects.load(Ordering::Relaxed)
    }

    /// The versions of the service that have answered on new connections so far.
    pub fn versions(&self) -> BTreeSet<String> {
        self.shared.versions.lock().clone()
    }

    /// Stops the clients.
    ///
    /// # Panics
    /// If a client panicked.
    pub fn stop(self) -> Result<Outcome> {
        self.shared.is_over.store(true, Ordering::Relaxed);
        for client in self.clients {
            client.join().expect("a client does not panic")?;
        }
        Ok(Outcome {
            responses: self.shared.responses.load(Ordering::Relaxed),
            lasted: self.started.elapsed(),
            reconnects: self.shared.reconnects.load(Ordering::Relaxed),
            lost: self.shared.lost.lock().clone(),
        })
    }
}

impl Shared {
    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Counts a response, or records a lost request with its time since `started`.
    fn record(&self, outcome: Result<()>, server: SocketAddr, started: Instant) {
        match outcome {
            Ok(()) => {
                self.responses.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                let elapsed = started.elapsed();
                let text = format!("{elapsed:.3?} at {server}: {error:#}");
                self.lost.lock().push(text);
            }
        }
    }
}

/// Opens a connection for each request. `number` selects the first address of this client.
fn reconnecting_client(
    shared: &Shared,
    servers: &[SocketAddr],
    number: usize,
    started: Instant,
) -> Result<()> {
    for turn in number.. {
        if shared.is_over() {
            break;
        }
        let server = servers[turn % servers.len()];
        let outcome = whoami(server).map(|caller| {
            shared.versions.lock().insert(caller.version);
        });
        shared.record(outcome, server, started);
        std::thread::sleep(RECONNECTING_PAUSE);
    }
    Ok(())
}

/// Keeps one connection, and opens another one after the service has closed it.
fn persistent_client(shared: &Shared, server: SocketAddr, started: Instant) -> Result<()> {
    let mut reusable: Option<Conversation> = None;
    while !shared.is_over() {
        // The connection is only put back if it can take another request.
        let mut send_request = || -> Result<()> {
            let mut connection = match reusable.take() {
                Some(connection) => connection,
                None => Conversation::with(server)?,
            };
            let response =
                connection.request("GET /whoami").context("on a persistent connection")?;
            Caller::parse(&response)?;
            if connection.is_kept_alive() {
                reusable = Some(connection);
            } else {
                shared.reconnects.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        };
        shared.record(send_request(), server, started);
        std::thread::sleep(PERSISTENT_PAUSE);
    }
    Ok(())
}
