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
use crate::loop_context::{Leader, LoopContext};
use crate::loops::{LOOPS, Loop, OnPanic};

/// Pause before a new leader that could not read the group's state tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Bounds of the delay before a failed loop starts again, which doubles with each failure.
const RESTART_PAUSE_MIN: Duration = Duration::from_secs(1);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(60);

/// Runs the loops whenever this manager is the leader, until the token is canceled.
pub(crate) async fn run(leader: &Leader, shutdown: CancellationToken) {
    let raft = &leader.raft;
    let mut status = raft.status();
    loop {
        tokio::select! {
            () = shutdown.cancelled() => return,
            won = status.wait_for(|status| status.is_leader) => {
                if won.is_err() {
                    return;
                }
            }
        }
        // The loops must see all that previous leaders committed, so wait until it is applied.
        if let Err(error) = raft.read_barrier().await {
            tracing::info!(%error, "lost leadership before starting leader loops");
            // The status may still show this manager as the leader.
            tokio::time::sleep(RETRY_PAUSE).await;
            continue;
        }
        let term = status.borrow().term;
        let leading = shutdown.child_token();
        let leadership_lost = async {
            // A closed channel means that the Raft member has stopped.
            drop(status.wait_for(|status| !status.is_leader || status.term != term).await);
            leading.cancel();
        };
        let loops = lead(leader, &leading);
        let has_failed = {
            tokio::pin!(loops);
            tokio::select! {
                () = &mut loops => !shutdown.is_cancelled(),
                () = leadership_lost => {
                    loops.await;
                    false
                }
            }
        };
        if has_failed {
            // A loop has failed. `None` lets any other manager take over. If none does, the loops
            // start again here.
            drop(raft.transfer_leadership(None).await);
        }
    }
}

/// Runs all loops until the token is canceled, then waits until they have ended.
async fn lead(leader: &Leader, shutdown: &CancellationToken) {
    let proposer: Arc<dyn Propose> =
        Arc::new(RaftProposer::leading(leader.raft.clone(), leader.system.clone()));
    let mut loops = JoinSet::new();
    for (definition, monitor) in LOOPS.iter().zip(&*leader.monitors) {
        let context = LoopContext {
            leader: leader.clone(),
            proposer: proposer.clone(),
            monitor: monitor.clone(),
            shutdown: shutdown.clone(),
        };
        let system = leader.system.clone();
        let monitor = monitor.clone();
        let run = move || definition.run(context.clone());
        loops.spawn(keep_running(definition, run, system, monitor, shutdown.clone()));
    }
    tracing::info!(loops = loops.len(), "became leader");
    while loops.join_next().await.is_some() {
        if !shutdown.is_cancelled() {
            // Without one of its loops a leader would appear healthy but not work.
            tracing::error!("leader loop failed, stepping down");
            shutdown.cancel();
        }
    }
    tracing::info!("lost leadership");
}

/// Runs a loop until the token is canceled, or until it fails and must not start again.
async fn keep_running<F: Future<Output = ()>>(
    definition: &Loop,
    run: impl Fn() -> F,
    system: System,
    monitor: LoopMonitor,
    shutdown: CancellationToken,
) {
    let mut pause = RESTART_PAUSE_MIN;
    loop {
        let started_at = Instant::now();
        // Unwind safety holds, because each start creates the state of the loop from scratch.
        let ended = AssertUnwindSafe(run()).catch_unwind().await;
        let problem = match ended {
            Ok(()) if shutdown.is_cancelled() => return,
            Ok(()) => "ended unexpectedly",
            Err(_) => "panicked",
        };
        monitor.record_failure(system.now(), problem);
        tracing::error!(name = definition.name, reason = problem, on_panic = ?definition.on_panic, "leader loop failed");
        if definition.on_panic == OnPanic::StepDown {
            return;
        }
        // A loop that has run for long starts again with the shortest pause.
        if started_at.elapsed() > RESTART_PAUSE_MAX {
            pause = RESTART_PAUSE_MIN;
        }
        let waiting = tokio::time::sleep(pause);
        if shutdown.run_until_cancelled(waiting).await.is_none() {
            return;
        }
        pause = (pause * 2).min(RESTART_PAUSE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use types::Timestamp;
    use types::id::OsRandom;

    use super::*;

    /// For ten minutes, keeps running a loop that panics at once. Returns how often it started, the
    /// number of counted failures, and its last error.
    async fn panicking(on_panic: OnPanic) -> (u32, u64, String) {
        let definition = LOOPS.iter().find(|definition| definition.on_panic == on_panic).unwrap();
        let system = System::new(|| Timestamp::from_secs(1), OsRandom);
        let monitor = LoopMonitor::default();
        let starts = AtomicU32::new(0);
        let run = || async {
            starts.fetch_add(1, Ordering::Relaxed);
            panic!("on purpose");
        };
        let running =
            keep_running(definition, run, system, monitor.clone(), CancellationToken::new());
        drop(tokio::time::timeout(Duration::from_secs(600), running).await);
        let progress = monitor.progress();
        let (_, error) = progress.last_error.unwrap();
        (starts.into_inner(), progress.failures, error)
    }

    #[tokio::test(start_paused = true)]
    async fn failed_loops_start_again_or_end_the_leadership() {
        let panicked = "panicked".to_owned();
        assert_eq!(
            panicking(OnPanic::StepDown).await,
            (1, 1, panicked.clone()),
            "the loop does not start again, so that the leader steps down"
        );
        // The pauses are 1, 2, 4, 8, 16 and 32 s, then a minute, which allows 15 starts in 600 s.
        assert_eq!(panicking(OnPanic::Restart).await, (15, 15, panicked));
    }
}
