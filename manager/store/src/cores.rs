//! Work on large states: on all cores, and without blocking the threads of the runtime.

use tokio::runtime::{Handle, RuntimeFlavor};

/// Number of tasks that a planner handles in one plan, if it can choose. They take less than 50 ms.
pub const TASKS_PER_PLAN: usize = 5_000;

/// Runs `work`, which cannot be split. If it concerns many tasks of the swarm, the runtime first
/// moves the other futures of this thread to another thread. Otherwise planners could block all
/// threads, and followers would miss the heartbeats and elect a new leader.
pub fn without_delaying_raft<T>(task_count: usize, work: impl FnOnce() -> T) -> T {
    let has_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if task_count > TASKS_PER_PLAN && Handle::try_current().is_ok_and(has_threads) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

/// Splits the items among the cores if they are many, and returns the results in order.
pub(crate) fn in_parts<I: Sync, T: Send>(items: &[I], work: impl Fn(&[I]) -> T + Sync) -> Vec<T> {
    if items.len() <= TASKS_PER_PLAN {
        return vec![work(items)];
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let work = &work;
    std::thread::scope(|scope| {
        let parts = items.chunks(items.len().div_ceil(cores));
        let threads: Vec<_> = parts.map(|part| scope.spawn(move || work(part))).collect();
        threads.into_iter().map(result_of).collect()
    })
}

/// Runs two closures, in parallel if they concern more than [`TASKS_PER_PLAN`] tasks.
pub(crate) fn in_parallel<A: Send, B>(
    task_count: usize,
    first: impl FnOnce() -> A + Send,
    second: impl FnOnce() -> B,
) -> (A, B) {
    if task_count <= TASKS_PER_PLAN {
        return (first(), second());
    }
    std::thread::scope(|scope| {
        let first_thread = scope.spawn(first);
        let second_result = second();
        (result_of(first_thread), second_result)
    })
}

fn result_of<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn large_state_is_planned_while_other_tasks_run() {
        let mut planning = JoinSet::new();
        planning.spawn(async {
            let (sender, receiver) = std::sync::mpsc::sync_channel(1);
            let mut heartbeat = JoinSet::new();
            heartbeat.spawn(async move { sender.send(()) });
            // The only worker thread waits here, so the heartbeat needs another thread to run.
            let plan = || receiver.recv_timeout(Duration::from_secs(60));
            without_delaying_raft(TASKS_PER_PLAN + 1, plan)
        });
        assert_eq!(planning.join_all().await, [Ok(())]);
    }
}
