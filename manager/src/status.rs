//! Status of a manager, as data for status requests and monitoring.

use std::sync::Arc;

use dispatcher::Dispatcher;
use raft::Raft;
use store::{LoopMonitor, State, Store};
use types::{Activity, Timestamp};

use crate::EndedTasks;
use crate::loops::{LOOPS, Loop, OnPanic};
use crate::task_ends::EndedTaskCounter;

#[derive(Clone, Debug)]
pub struct ManagerStatus {
    pub raft: raft::Status,
    pub log: raft::LogProgress,
    /// The cluster state as known to this manager.
    pub state: Arc<State>,
    /// The leader loops. They only run while `raft.is_leader` is set.
    pub loops: Vec<LoopStatus>,
    /// Number of nodes that are connected to this manager as the leader.
    pub sessions: usize,
    /// Tasks that ended since this manager started.
    pub ended_tasks: EndedTasks,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoopStatus {
    pub name: &'static str,
    pub purpose: &'static str,
    pub last_run: Option<Timestamp>,
    /// The time and the message of the last error.
    pub last_error: Option<(Timestamp, String)>,
    /// Number of all errors, including panics and unexpected ends.
    pub errors: u64,
    /// Number of times that the loop panicked or ended unexpectedly, after which it started again.
    pub failures: u64,
    /// Number of Raft log entries between the last change that the loop has processed and the last
    /// one in the store.
    pub lag: u64,
    /// Number of decisions that are not committed yet, or of messages that are not delivered yet.
    pub queue_length: usize,
}

/// Reads the status of a running manager. Clones share all state.
#[derive(Clone)]
pub struct ManagerMonitor {
    pub(crate) store: Store,
    pub(crate) raft: Raft,
    pub(crate) dispatcher: Dispatcher,
    /// The progress of each loop, in the order of [`LOOPS`].
    pub(crate) loops: Arc<[LoopMonitor]>,
    pub(crate) ended_task_counter: EndedTaskCounter,
}

impl ManagerMonitor {
    pub fn status(&self) -> ManagerStatus {
        ManagerStatus {
            raft: self.raft_status(),
            log: self.raft.log_progress(),
            state: self.store.state(),
            loops: self.loop_statuses(),
            sessions: self.dispatcher.sessions(),
            ended_tasks: self.ended_task_counter.counts(),
        }
    }

    pub fn raft_status(&self) -> raft::Status {
        self.raft.status().borrow().clone()
    }

    /// The name and progress of each essential loop, so that a watchdog can detect if one hangs.
    /// Services would not run without such a loop, so its failure makes the leader step down.
    pub fn activities(&self) -> impl Iterator<Item = (&'static str, Activity)> {
        let loops = LOOPS.iter().zip(&*self.loops);
        let essential = loops.filter(|(definition, _)| definition.on_panic == OnPanic::StepDown);
        essential.map(|(definition, monitor)| (definition.name, monitor.activity().clone()))
    }

    fn loop_statuses(&self) -> Vec<LoopStatus> {
        let last_change = self.store.last_change();
        let status = |(definition, monitor): (&Loop, &LoopMonitor)| {
            let progress = monitor.progress();
            LoopStatus {
                name: definition.name,
                purpose: definition.purpose,
                last_run: progress.last_run,
                last_error: progress.last_error,
                errors: progress.errors,
                failures: progress.failures,
                lag: last_change.index.saturating_sub(progress.version.index),
                queue_length: progress.queue_length,
            }
        };
        LOOPS.iter().zip(&*self.loops).map(status).collect()
    }
}
