//! Limits the number of containers that the node creates, starts and removes at the same time.
//!
//! A turn is a permit for such work. Only work of the node itself counts: a task that waits for a
//! registry, a volume, a port or a health check has no turn, so other tasks can start meanwhile.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Enough turns to keep the CPUs busy while some tasks wait for the kernel. With more, tasks slow
/// each other down: 100 containers on 2 CPUs take 0.7 s with 2 turns per CPU, and 1.1 s with 4.
const TURNS_PER_CPU: usize = 2;

/// Maximum duration of a turn: several times what a container needs on a busy node. Longer work
/// waits for something else, such as a file system that does not respond.
const TURN_MAX: Duration = Duration::from_millis(500);

pub(crate) struct Turns {
    permits: Arc<Semaphore>,
    /// Limits the creations and removals that wait for or hold a turn. Starts bypass this queue and
    /// so overtake the rest: the first of many tasks runs before the last is created.
    queue: Arc<Semaphore>,
}

/// A turn, which ends when it is dropped. The default value stands for a turn that was given up.
#[derive(Default)]
pub(crate) struct Turn {
    _permit: Option<OwnedSemaphorePermit>,
    _queue_permit: Option<OwnedSemaphorePermit>,
}

impl Turns {
    /// Creates turns for the CPUs of this node.
    pub(crate) fn new() -> Self {
        let cpus = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
        let semaphore = || Arc::new(Semaphore::new(TURNS_PER_CPU * cpus));
        Self { permits: semaphore(), queue: semaphore() }
    }

    pub(crate) async fn for_create_or_remove(&self) -> Turn {
        let queue_permit = acquire(&self.queue).await;
        Turn { _permit: Some(acquire(&self.permits).await), _queue_permit: Some(queue_permit) }
    }

    pub(crate) async fn for_start(&self) -> Turn {
        Turn { _permit: Some(acquire(&self.permits).await), _queue_permit: None }
    }
}

async fn acquire(semaphore: &Arc<Semaphore>) -> OwnedSemaphorePermit {
    Arc::clone(semaphore).acquire_owned().await.expect("the semaphores are never closed")
}

impl Turn {
    /// Runs `work` to its end, but gives up the turn after [`TURN_MAX`].
    pub(crate) async fn run<T>(self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        match tokio::time::timeout(TURN_MAX, &mut work).await {
            Ok(done) => done,
            Err(_) => {
                drop(self);
                work.await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn work_that_waits_keeps_no_turn() {
        let turns = Turns::new();
        let count = turns.permits.available_permits();
        let mut stuck = Vec::new();
        for _ in 0..count {
            let turn = turns.for_create_or_remove().await;
            stuck.push(Box::pin(turn.run(std::future::pending::<()>())));
        }
        assert!(turns.for_start().now_or_never().is_none(), "all are busy");
        let all_stuck = futures::future::join_all(stuck);
        // These get their turns once the stuck work has given its own up, after `TURN_MAX`.
        let next = async {
            drop(turns.for_start().await);
            drop(turns.for_create_or_remove().await);
        };
        tokio::select! {
            _ = all_stuck => unreachable!("it never ends"),
            () = next => {}
        }
    }

    #[tokio::test]
    async fn starts_overtake_creations() {
        let turns = Turns::new();
        let mut busy = Vec::new();
        for _ in 0..turns.permits.available_permits() {
            busy.push(turns.for_create_or_remove().await);
        }
        let mut creation = Box::pin(turns.for_create_or_remove());
        assert!(creation.as_mut().now_or_never().is_none());
        let mut start = Box::pin(turns.for_start());
        assert!(start.as_mut().now_or_never().is_none());
        // One turn becomes free. The start gets it, although the creation has waited longer.
        busy.pop();
        let started = start.as_mut().now_or_never();
        assert!(started.is_some());
        assert!(creation.as_mut().now_or_never().is_none());
        drop(started);
        assert!(creation.as_mut().now_or_never().is_some());
    }
}
