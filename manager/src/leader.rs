//! Runs the leader loops while this manager is the leader.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use store::{LoopMonitor, Propose};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use types::System;

use crate::RaftProposer;
use crate::loop_context::{LeaderParts, LoopContext};
use crate::loops::{LOOPS, Loop, OnPanic};

/// Pause before a new leader that could not read the group's state tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Bounds of the delay before a failed loop starts again, which doubles with each failure.
const RESTART_PAUSE_MIN: Duration = Duration::from_secs(1);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs the loops whenever this manager is the leader, until the token is canceled.
pub(crate) async fn run(leader: &LeaderParts, shutdown: CancellationToken) {
    let raft = &leader.raft;
    let mut status = raft.status();
    loop {
        let wins = async { status.wait_for(|status| status.is_leader).await.is_ok() };
        if shutdown.run_until_cancelled(wins).await != Some(true) {
            // This manager stops, or its Raft member has stopped and closed the channel.
            return;
        }
        // The loops must see all that previous leaders committed, so wait until it is applied.
        if let Err(error) = raft.read_barrier().await {
            tracing::info!(%error, "lost leadership before starting leader loops");
            // The status may still show this manager as the leader.
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        // The loops assume all features of the previous release, such as routes.
        if let Err(error) = leader.api.reach_previous_level().await {
            tracing::info!(%error, "failed to raise the feature level");
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        let term = status.borrow().term;
        let term_ended = shutdown.child_token();
        let leadership_lost = async {
            // A closed channel means that the Raft member has stopped.
            drop(status.wait_for(|status| !status.is_leader || status.term != term).await);
            term_ended.cancel();
        };
        let mut loops = std::pin::pin!(lead(leader, &term_ended));
        let has_failed = tokio::select! {
            () = &mut loops => !shutdown.is_cancelled(),
            () = leadership_lost => {
                loops.await;
                false
            }
        };
        if has_failed {
            // `None` lets any other manager take over. If that fails, the loops start again here.
            drop(raft.transfer_leadership(None).await);
        }
    }
}

/// Runs all loops until the token is canceled, also by the failure of a loop, and awaits their end.
async fn lead(leader: &LeaderParts, term_ended: &CancellationToken) {
    let proposer: Arc<dyn Propose> =
        Arc::new(RaftProposer::leading(leader.raft.clone(), leader.system.clone()));
    let mut running = JoinSet::new();
    for (definition, monitor) in LOOPS.iter().zip(&*leader.monitors) {
        let context = LoopContext {
            leader: leader.clone(),
            proposer: proposer.clone(),
            monitor: monitor.clone(),
            term_ended: term_ended.clone(),
        };
        let start = move || definition.run(context.clone());
        let system = leader.system.clone();
        running.spawn(keep_running(definition, start, system, monitor.clone(), term_ended.clone()));
    }
    tracing::info!(loops = running.len(), "became leader");
    while running.join_next().await.is_some() {
        if !term_ended.is_cancelled() {
            // Without one of its loops a leader would appear healthy but not work.
            tracing::error!("leader loop failed, stepping down");
            term_ended.cancel();
        }
    }
    tracing::info!("lost leadership");
}

/// Runs a loop until the token is canceled. `on_panic` also applies to a loop that simply ends.
async fn keep_running<F: Future<Output = ()>>(
    definition: &Loop,
    start: impl Fn() -> F,
    system: System,
    monitor: LoopMonitor,
    term_ended: CancellationToken,
) {
    let mut pause = RESTART_PAUSE_MIN;
    loop {
        let started_at = Instant::now();
        // Unwind safety holds, because each start creates the state of the loop from scratch.
        let ended = AssertUnwindSafe(start()).catch_unwind().await;
        let problem = match ended {
            Ok(()) if term_ended.is_cancelled() => return,
            Ok(()) => "ended unexpectedly",
            Err(_) => "panicked",
        };
        monitor.record_failure(system.now(), problem);
        let Loop { name, on_panic, .. } = *definition;
        tracing::error!(name, reason = problem, ?on_panic, "leader loop failed");
        if on_panic == OnPanic::StepDown {
            return;
        }
        // A loop that has run for long starts again with the shortest pause.
        if started_at.elapsed() > RESTART_PAUSE_MAX {
            pause = RESTART_PAUSE_MIN;
        }
        if term_ended.run_until_cancelled(tokio::time::sleep(pause)).await.is_none() {
            return;
        }
        pause = (pause * 2).min(RESTART_PAUSE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use types::Timestamp;
    use types::id::OsRandom;

    use super::*;

    /// For ten minutes, keeps running a loop that panics at once. Checks that each start is
    /// recorded as a failure, and returns their number.
    async fn count_starts(on_panic: OnPanic) -> u64 {
        let definition = LOOPS.iter().find(|definition| definition.on_panic == on_panic).unwrap();
        let system = System::new(|| Timestamp::from_secs(1), OsRandom);
        let monitor = LoopMonitor::default();
        let starts = AtomicU64::new(0);
        let run = || async {
            starts.fetch_add(1, Ordering::Relaxed);
            panic!("on purpose");
        };
        let running =
            keep_running(definition, run, system, monitor.clone(), CancellationToken::new());
        drop(tokio::time::timeout(Duration::from_secs(600), running).await);
        let progress = monitor.progress();
        let (_time, error) = progress.last_error.unwrap();
        assert_eq!(error, "panicked");
        assert_eq!(progress.failures, starts.into_inner());
        progress.failures
    }

    #[tokio::test(start_paused = true)]
    async fn failed_loops_start_again_or_end_the_leadership() {
        assert_eq!(count_starts(OnPanic::StepDown).await, 1, "the leader steps down instead");
        // The pauses are 1, 2, 4, 8, 16 and 32 s, then a minute, which allows 15 starts in 600 s.
        assert_eq!(count_starts(OnPanic::Restart).await, 15);
    }
}
