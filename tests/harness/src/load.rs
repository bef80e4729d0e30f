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

/// Number of clients that open a connection per request, and the time between their requests.
const ONE_SHOT_CLIENTS: usize = 8;
const ONE_SHOT_PAUSE: Duration = Duration::from_millis(20);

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
    lost: Mutex<Vec<Loss>>,
    versions: Mutex<BTreeSet<String>>,
}

struct Loss {
    time: Instant,
    server: SocketAddr,
    text: String,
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
        // Each client is a thread outside of the cluster. `stay_outside` requires a `Result`.
        let mut clients = Vec::new();
        for number in 0..ONE_SHOT_CLIENTS {
            let shared = Arc::clone(&shared);
            let servers = servers.to_vec();
            clients.push(
                lab.stay_outside(move || one_shot_client(&shared, &servers, number, started)),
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

    /// Forgets the requests that one server has lost from `since` until now, because no guarantee
    /// covers that server for this time.
    pub fn excuse(&self, server: SocketAddr, since: Instant) {
        self.shared.lost.lock().retain(|loss| loss.server != server || loss.time < since);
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
            lost: self.shared.lost.lock().drain(..).map(|loss| loss.text).collect(),
        })
    }
}

impl Shared {
    fn is_over(&self) -> bool {
        self.is_over.load(Ordering::Relaxed)
    }

    /// Counts a response, or records a lost request with its time since `started`.
    fn record(&self, result: Result<()>, server: SocketAddr, started: Instant) {
        match result {
            Ok(()) => {
                self.responses.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                let elapsed = started.elapsed();
                let text = format!("{elapsed:.3?} at {server}: {error:#}");
                self.lost.lock().push(Loss { time: Instant::now(), server, text });
            }
        }
    }
}

/// Opens a connection for each request. `number` selects the first address of this client.
fn one_shot_client(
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
        let result = whoami(server);
        if let Ok(response) = &result {
            shared.versions.lock().insert(response.version.clone());
        }
        shared.record(result.map(drop), server, started);
        std::thread::sleep(ONE_SHOT_PAUSE);
    }
    Ok(())
}

/// Keeps one connection, and opens another one after the service has closed it.
fn persistent_client(shared: &Shared, server: SocketAddr, started: Instant) -> Result<()> {
    let mut reusable: Option<Conversation> = None;
    while !shared.is_over() {
        shared.record(send_persistent(shared, server, &mut reusable), server, started);
        std::thread::sleep(PERSISTENT_PAUSE);
    }
    Ok(())
}

/// Sends a request on the `reusable` connection or a new one, and keeps it if it can take another.
fn send_persistent(
    shared: &Shared,
    server: SocketAddr,
    reusable: &mut Option<Conversation>,
) -> Result<()> {
    let mut connection = reusable.take().map_or_else(|| Conversation::with(server), Ok)?;
    let response = connection.request("GET /whoami").context("on a persistent connection")?;
    Caller::parse(&response)?; // An invalid response counts as a lost request.
    if connection.is_kept_alive() {
        *reusable = Some(connection);
    } else {
        shared.reconnects.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}
