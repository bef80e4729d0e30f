//! The handle through which the daemon declares what the proxy does.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;

use crate::{Keys, ProgramSource, Service, Status, Table};

/// Longest time for which a call waits for the proxy process.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Options {
    pub program: ProgramSource,
    /// Where the process waits for the daemon. The directory must exist.
    pub socket: PathBuf,
}

/// Why a change is not applied yet. The [`Service`] keeps trying, and logs its failures.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{0}")]
    Failed(String),
    #[error("the proxy process does not respond")]
    Timeout,
    #[error("the proxy service has ended")]
    Ended,
}

/// Handle of the [`Service`], the async task that manages the process. Calls wait at most 1 s.
#[derive(Clone, Debug)]
pub struct Proxy {
    desired: watch::Sender<Desired>,
    outcome: watch::Receiver<Outcome>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Desired {
    /// Sequence number of the latest call of a [`Proxy`] method.
    pub(crate) call: u64,
    /// Number of the latest call that asked for the status.
    pub(crate) status_call: u64,
    /// Whether the daemon has set a table, or declared that it needs no proxy.
    pub(crate) is_known: bool,
    pub(crate) table: Option<Arc<Table>>,
    pub(crate) keys: Option<Arc<Keys>>,
    /// The nodes that gossip reports as unreachable.
    pub(crate) lost: Arc<Vec<String>>,
}

/// The state after the service has handled all calls up to the number `call`.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) call: u64,
    pub(crate) status: Status,
}

impl Proxy {
    /// Nothing happens until the service runs and [`Self::set_table`] is called.
    pub fn new(options: Options) -> (Self, Service) {
        let (desired, changes) = watch::channel(Desired::default());
        let (outcomes, outcome) = watch::channel(Outcome::default());
        (Self { desired, outcome }, Service::new(options, changes, outcomes))
    }

    /// Starts or changes the proxy; `None` ends it. A taken port is not an error, but part of the
    /// status.
    pub async fn set_table(&self, table: Option<Table>) -> Result<(), Error> {
        self.call(|desired| {
            desired.is_known = true;
            desired.table = table.map(Arc::new);
        })
        .await
    }

    /// Replaces all keys. Until the first call, a running process keeps the keys that it has.
    pub async fn set_keys(&self, keys: Keys) {
        // The status shows failures.
        let _ = self.call(|desired| desired.keys = Some(Arc::new(keys))).await;
    }

    /// Sets the nodes that gossip reports as unreachable. Their tasks are used only as a fallback.
    pub async fn set_lost(&self, nodes: Vec<String>) {
        // The status shows failures.
        let _ = self.call(|desired| desired.lost = Arc::new(nodes)).await;
    }

    /// `None` if no proxy is wanted. With an error, the counters may be the last known ones.
    pub async fn status(&self) -> Option<Status> {
        let is_wanted = self.desired.borrow().table.is_some();
        if !is_wanted {
            return None;
        }
        let result = self.call(|desired| desired.status_call = desired.call).await;
        let mut status = self.outcome.borrow().status.clone();
        if let Err(error) = result {
            status.error = error.to_string();
        }
        Some(status)
    }

    async fn call(&self, change: impl FnOnce(&mut Desired)) -> Result<(), Error> {
        let mut call = 0;
        self.desired.send_modify(|desired| {
            desired.call += 1;
            call = desired.call;
            change(desired);
        });
        let mut outcome = self.outcome.clone();
        let applied = outcome.wait_for(|outcome| outcome.call >= call);
        match tokio::time::timeout(WAIT_MAX, applied).await {
            Ok(Ok(outcome)) if outcome.status.error.is_empty() => Ok(()),
            Ok(Ok(outcome)) => Err(Error::Failed(outcome.status.error.clone())),
            Ok(Err(_)) => Err(Error::Ended),
            Err(_) => Err(Error::Timeout),
        }
    }
}
