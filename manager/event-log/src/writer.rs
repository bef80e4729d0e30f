//! Proposes the events that no change of the store implies, such as those of nodes, in batches.

use std::sync::Arc;
use std::time::Duration;

use store::{EventRecord, Propose, ProposeError};
use tokio::sync::{mpsc, oneshot};
use types::Event;

/// Maximum number of writes that wait while a batch is being proposed.
const WRITES_MAX: usize = 256;
/// Queued writes are combined until they reach this size. A single write can be much larger.
const BATCH_BYTES_TARGET: usize = 256 << 10;
/// Approximate maximum size of the events in one log entry; larger batches are divided.
const ENTRY_BYTES_MAX: usize = 1 << 20;
/// Pause between two batches, so that events leave room in the Raft log for changes of the store.
const BATCH_PAUSE: Duration = Duration::from_millis(20);

struct Write {
    events: Vec<Event>,
    done: oneshot::Sender<Result<(), ProposeError>>,
}

/// Receives the result of a write. That fails if the future of [`EventWriter::new`] is dropped.
pub type Written = oneshot::Receiver<Result<(), ProposeError>>;

/// A handle for writing events.
#[derive(Clone)]
pub struct EventWriter {
    queue: mpsc::Sender<Write>,
}

impl EventWriter {
    /// Creates a writer. The future writes until all handles are dropped.
    pub fn new(proposer: Arc<dyn Propose>) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let (queue, writes) = mpsc::channel(WRITES_MAX);
        (Self { queue }, write_all(writes, proposer))
    }

    /// Queues events. The result follows when a quorum has them.
    pub async fn write(&self, events: Vec<Event>) -> Written {
        let (done, written) = oneshot::channel();
        // If the queue is closed, `done` is dropped, so awaiting the result returns an error.
        drop(self.queue.send(Write { events, done }).await);
        written
    }
}

async fn write_all(mut writes: mpsc::Receiver<Write>, proposer: Arc<dyn Propose>) {
    while let Some(Write { mut events, done }) = writes.recv().await {
        let mut waiting = vec![done];
        let mut batch_bytes: usize = events.iter().map(Event::bytes).sum();
        while batch_bytes < BATCH_BYTES_TARGET
            && let Ok(mut next) = writes.try_recv()
        {
            batch_bytes += next.events.iter().map(Event::bytes).sum::<usize>();
            events.append(&mut next.events);
            waiting.push(next.done);
        }
        let result = propose_split(&*proposer, events).await;
        if let Err(error) = &result {
            tracing::debug!(%error, "failed to write events");
        }
        for done in waiting {
            // The caller may no longer wait for the result.
            drop(done.send(result.clone()));
        }
        tokio::time::sleep(BATCH_PAUSE).await;
    }
}

/// Proposes the events, split into log entries of the allowed size.
async fn propose_split(proposer: &dyn Propose, events: Vec<Event>) -> Result<(), ProposeError> {
    let mut rest = events.into_iter().peekable();
    while rest.peek().is_some() {
        let mut record = EventRecord::default();
        let mut bytes = 0;
        // The first event is always taken, even if it exceeds the limit alone.
        while let Some(event) = rest
            .next_if(|event| record.events.is_empty() || bytes + event.bytes() < ENTRY_BYTES_MAX)
        {
            bytes += event.bytes();
            record.events.push(event);
        }
        let no_actions = vec![];
        proposer.propose_recorded(no_actions, record).await?;
    }
    Ok(())
}
