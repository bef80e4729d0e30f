//! Combines the writes of many sessions into few transactions.
//!
//! One transaction is in progress at a time. Writes that arrive meanwhile are combined, in
//! transactions of at most [`TRANSACTION_ACTIONS_MAX`] actions. A single report is therefore not
//! delayed, and a thousand nodes need no more transactions than the Raft group can commit.

use std::sync::Arc;

use store::{Action, LoopMonitor, Propose, ProposeError, TRANSACTION_ACTIONS_MAX};
use tokio::sync::{mpsc, oneshot};
use tonic::Status;
use types::System;

/// Maximum number of queued writes.
const WRITES_MAX: usize = 1024;

/// A node description counts as this many actions, because it can be much larger than a status.
/// Large descriptions therefore cannot push a shared transaction beyond its size limit.
const DESCRIPTION_WEIGHT: usize = 20;

/// Actions to commit in order, not necessarily in one transaction.
struct Write {
    actions: Vec<Action>,
    done: oneshot::Sender<Result<(), ProposeError>>,
}

/// The sending end of the queue of writes.
#[derive(Clone)]
pub(crate) struct Writer {
    sender: mpsc::Sender<Write>,
}

/// The receiving end, which commits the writes.
pub(crate) struct Queue(mpsc::Receiver<Write>);

/// Receives the result of a write.
pub(crate) type Written = oneshot::Receiver<Result<(), ProposeError>>;

impl Writer {
    pub(crate) fn new() -> (Self, Queue) {
        let (sender, receiver) = mpsc::channel(WRITES_MAX);
        (Self { sender }, Queue(receiver))
    }

    /// Queues actions. The order of all queued actions is kept.
    pub(crate) async fn write(&self, actions: Vec<Action>) -> Written {
        let (done, written) = oneshot::channel();
        // If the queue is closed, `done` is dropped, so awaiting the result returns an error.
        drop(self.sender.send(Write { actions, done }).await);
        written
    }

    pub(crate) fn queue_length(&self) -> usize {
        self.sender.max_capacity() - self.sender.capacity()
    }

    /// Queues actions and waits for their commit. Without actions, this still confirms that the
    /// store contains everything that was committed before the call.
    pub(crate) async fn commit(&self, actions: Vec<Action>) -> Result<(), ProposeError> {
        let written = self.write(actions).await;
        written.await.unwrap_or(Err(ProposeError::Shutdown))
    }
}

impl Queue {
    /// Commits queued writes until every [`Writer`] is dropped.
    pub(crate) async fn commit_all(
        mut self,
        proposer: Arc<dyn Propose>,
        system: System,
        monitor: LoopMonitor,
    ) {
        while let Some(first) = self.0.recv().await {
            let mut actions = first.actions;
            let mut waiting = vec![first.done];
            while actions.len() < TRANSACTION_ACTIONS_MAX
                && let Ok(next) = self.0.try_recv()
            {
                actions.extend(next.actions);
                waiting.push(next.done);
            }
            let result = propose_all(&*proposer, actions).await;
            if let Err(error) = &result {
                tracing::warn!(%error, "failed to store node reports");
                monitor.record_error(system.now(), error);
            }
            for done in waiting {
                // The session may have ended meanwhile.
                drop(done.send(result.clone()));
            }
        }
    }
}

/// Status for an agent whose report could not be stored: it registers again.
pub(crate) fn write_failure_status(error: ProposeError) -> Status {
    Status::unavailable(error.to_string())
}

/// Splits the actions into transactions. Without actions, only waits for a read barrier.
async fn propose_all(proposer: &dyn Propose, actions: Vec<Action>) -> Result<(), ProposeError> {
    if actions.is_empty() {
        return proposer.read_barrier().await;
    }
    let mut rest = actions.into_iter().peekable();
    while rest.peek().is_some() {
        let mut transaction = vec![];
        let mut used_weight = 0;
        while let Some(action) =
            rest.next_if(|action| used_weight + weight(action) <= TRANSACTION_ACTIONS_MAX)
        {
            used_weight += weight(&action);
            transaction.push(action);
        }
        proposer.propose(transaction).await?;
    }
    Ok(())
}

/// How much this action counts toward [`TRANSACTION_ACTIONS_MAX`].
fn weight(action: &Action) -> usize {
    match action {
        Action::NodeStatus { description: Some(_), .. } => DESCRIPTION_WEIGHT,
        _ => 1,
    }
}
