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
const SHORT_CLIENTS: usize = 8;
const SHORT_PAUSE: Duration = Duration::from_millis(20);

/// Time between requests on a persistent connection.
const LONG_PAUSE: Duration = Duration::from_millis(100);

/// Clients that send requests until [`Load::stop`].
pub struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<Result<()>>>,
    started: Instant,
}

#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    responses: AtomicU64,
    reconnects: AtomicU64,
    lost: Mutex<Vec<String>>,
    versions: Mutex<BTreeSet<String>>,
}

/// The result of a load.
#[derive(Debug)]
pub struct Outcome {
    pub responses: u64,
    /// Duration of the load.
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
    pub fn start(lab: &Lab, at: &[SocketAddr]) -> Self {
        let shared = Arc::new(Shared::default());
        let started = Instant::now();
        let mut clients = Vec::new();
        for number in 0..SHORT_CLIENTS {
            let shared = Arc::clone(&shared);
            let at = at.to_vec();
            clients.push(lab.stay_outside(move || short_client(&shared, &at, number, started)));
        }
        for at in at {
            let shared = Arc::clone(&shared);
            let at = *at;
            clients.push(lab.stay_outside(move || long_client(&shared, at, started)));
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

    /// The versions that have answered on new connections so far.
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
    fn note(&self, outcome: Result<()>, at: SocketAddr, started: Instant) {
        match outcome {
            Ok(()) => {
                self.responses.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                let after = started.elapsed();
                let text = format!("{after:.3?} at {at}: {error:#}");
                self.lost.lock().push(text);
            }
        }
    }
}

/// Opens a connection for each request. `number` selects the first address of this client.
fn short_client(shared: &Shared, at: &[SocketAddr], number: usize, started: Instant) -> Result<()> {
    for turn in number.. {
        if shared.is_over() {
            break;
        }
        let at = at[turn % at.len()];
        let outcome = whoami(at).map(|caller| {
            shared.versions.lock().insert(caller.version);
        });
        shared.note(outcome, at, started);
        std::thread::sleep(SHORT_PAUSE);
    }
    Ok(())
}

/// Keeps one connection, and opens another one after the service has closed it.
fn long_client(shared: &Shared, at: SocketAddr, started: Instant) -> Result<()> {
    let mut conversation: Option<Conversation> = None;
    while !shared.is_over() {
        let talk = |conversation: &mut Option<Conversation>| {
            let open = match conversation.take() {
                Some(open) => open,
                None => Conversation::with(at)?,
            };
            let open = conversation.insert(open);
            let response = open.request("GET /whoami").context("on a persistent connection")?;
            Caller::parse(&response)?;
            if !open.stays() {
                shared.reconnects.fetch_add(1, Ordering::Relaxed);
                *conversation = None;
            }
            Ok(())
        };
        let outcome = talk(&mut conversation);
        if outcome.is_err() {
            conversation = None;
        }
        shared.note(outcome, at, started);
        std::thread::sleep(LONG_PAUSE);
    }
    Ok(())
}
