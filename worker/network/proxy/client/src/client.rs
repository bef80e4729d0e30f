//! The handle through which the daemon declares what the proxy does.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};

use crate::kept_log::KeptLog;
use crate::notable::now_us;
use crate::{Keys, LogPage, LogPosition, ProgramSource, Service, Status, Table};

/// Longest time for which a call waits for the proxy process.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub struct Options {
    pub program: ProgramSource,
    /// The Unix socket on which the process listens for the daemon. Its directory must exist,
    /// and also gets the file with the failed and slow requests.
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

/// Handle of the [`Service`], the async task that manages the process. Calls wait only briefly.
#[derive(Clone, Debug)]
pub struct Proxy {
    desired: watch::Sender<Desired>,
    outcome: watch::Receiver<Outcome>,
    log_reads: mpsc::Sender<LogRead>,
    kept: Arc<KeptLog>,
}

/// A call of [`Proxy::read_log`], and the channel for its result.
pub(crate) type LogRead = (LogPosition, oneshot::Sender<Result<LogPage, Error>>);

/// The state that the daemon has declared through the methods of [`Proxy`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Desired {
    /// Sequence number of the latest call of such a method.
    pub(crate) call_number: u64,
    /// Number of the latest call that requested the status; 0 before the first.
    pub(crate) status_call_number: u64,
    /// Whether [`Proxy::set_table`] was called. Only then does a missing `table` end the proxy.
    pub(crate) is_table_set: bool,
    pub(crate) table: Option<Arc<Table>>,
    pub(crate) keys: Option<Arc<Keys>>,
    pub(crate) unreachable_nodes: Arc<Vec<String>>,
}

/// The state after the [`Service`] has handled all calls up to `call_number`.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    pub(crate) call_number: u64,
    pub(crate) status: Status,
}

impl Proxy {
    /// Nothing happens until the service runs and [`Self::set_table`] is called.
    pub fn new(options: Options) -> (Self, Service) {
        let (desired, desired_receiver) = watch::channel(Desired::default());
        let (outcome_sender, outcome) = watch::channel(Outcome::default());
        let (log_reads, log_read_receiver) = mpsc::channel(1);
        let kept = Arc::new(KeptLog::new(options.socket.with_extension("requests")));
        let service = Service::new(
            options,
            desired_receiver,
            outcome_sender,
            log_read_receiver,
            Arc::clone(&kept),
        );
        (Self { desired, outcome, log_reads, kept }, service)
    }

    /// Starts or changes the proxy; `None` ends it. A port that another program uses is not an
    /// error, but part of the status.
    pub async fn set_table(&self, table: Option<Table>) -> Result<(), Error> {
        self.call(|desired| {
            desired.is_table_set = true;
            desired.table = table.map(Arc::new);
        })
        .await
    }

    /// Replaces the TLS certificates and keys. Until the first call, a process keeps those it has.
    pub async fn set_keys(&self, keys: Keys) {
        // The status shows failures.
        let _ = self.call(|desired| desired.keys = Some(Arc::new(keys))).await;
    }

    /// Sets the nodes that gossip reports as unreachable. Their tasks are used only as a fallback.
    pub async fn set_lost(&self, nodes: Vec<String>) {
        // The status shows failures.
        let _ = self.call(|desired| desired.unreachable_nodes = Arc::new(nodes)).await;
    }

    /// `None` if no proxy is wanted. If the status has an error, its counts may be outdated. It has
    /// none if the process is late, because the previous ones would look like a pause of all traffic.
    pub async fn status(&self) -> Option<Status> {
        let is_wanted = self.desired.borrow().table.is_some();
        if !is_wanted {
            return None;
        }
        let result = self.call(|desired| desired.status_call_number = desired.call_number).await;
        let mut status = self.outcome.borrow().status.clone();
        if let Err(error) = result {
            if matches!(error, Error::Timeout) {
                status.routes.clear();
            }
            status.error = error.to_string();
        }
        Some(status)
    }

    /// The first page of a reader: the latest requests, after the earlier failed and slow ones.
    pub async fn read_whole_log(&self) -> Result<LogPage, Error> {
        let page = self.read_log(LogPosition::default()).await?;
        let kept = Arc::clone(&self.kept);
        let reading = tokio::task::spawn_blocking(move || kept.complete(page, now_us()));
        let failed = |error| Error::Failed(format!("failed to read the kept requests: {error}"));
        reading.await.map_err(|_| Error::Ended)?.map_err(failed)
    }

    /// The requests that the process has answered after a position. There are none while no process
    /// runs.
    pub async fn read_log(&self, after: LogPosition) -> Result<LogPage, Error> {
        let (reply, page) = oneshot::channel();
        self.log_reads.send((after, reply)).await.map_err(|_| Error::Ended)?;
        page.await.map_err(|_| Error::Ended)?
    }

    /// Numbers and declares a change, and waits up to [`WAIT_MAX`] for an outcome that includes it.
    async fn call(&self, change: impl FnOnce(&mut Desired)) -> Result<(), Error> {
        let mut number = 0;
        self.desired.send_modify(|desired| {
            desired.call_number += 1;
            number = desired.call_number;
            change(desired);
        });
        let mut outcome = self.outcome.clone();
        let applied = outcome.wait_for(|outcome| outcome.call_number >= number);
        match tokio::time::timeout(WAIT_MAX, applied).await {
            Ok(Ok(outcome)) if outcome.status.error.is_empty() => Ok(()),
            Ok(Ok(outcome)) => Err(Error::Failed(outcome.status.error.clone())),
            Ok(Err(_)) => Err(Error::Ended),
            Err(_) => Err(Error::Timeout),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RouteCounts;

    #[tokio::test(start_paused = true)]
    async fn late_process_has_no_counts_instead_of_its_previous_ones() {
        let status = Status { routes: vec![RouteCounts::default()], ..Status::default() };
        let (_service, outcome) = watch::channel(Outcome { call_number: 0, status });
        let desired = Desired { table: Some(Arc::default()), ..Desired::default() };
        let log_reads = mpsc::channel(1).0;
        let kept = Arc::new(KeptLog::new(PathBuf::new()));
        let proxy = Proxy { desired: watch::Sender::new(desired), outcome, log_reads, kept };
        let status = proxy.status().await.unwrap();
        assert_eq!((status.routes, status.error), (vec![], Error::Timeout.to_string()));
    }
}
