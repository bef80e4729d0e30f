//! Handle of the dispatcher, and its background loops on the leader.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use event_log::EventWriter;
use failure::Backoff;
use parking_lot::Mutex;
use store::{Action, Event, LoopMonitor, ProposeError};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use types::NodeId;
use types::autoscale::TaskLoad;
use types::memory::MemoryReports;
use types::route::{FailingRoute, RequestReport};

use crate::Options;
use crate::image_copies::CopyPlanner;
use crate::isolation::{self, IsolationCheck};
use crate::leadership::Leadership;
use crate::orphans::OrphanPlanner;
use crate::writer::Writer;

/// Interval for marking tasks as orphaned, if their node has been down for long.
const ORPHANS_PERIOD: Duration = Duration::from_secs(60);
/// Bounds of the exponential backoff between the attempts of [`inherit_nodes`].
const INHERIT_PAUSE_MIN: Duration = Duration::from_millis(50);
const INHERIT_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Shortest time between two evaluations of the reports in which nodes name dead peers. Each report
/// triggers an evaluation, so a single node could otherwise keep the leader busy.
const EVALUATION_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// If a timer fires at least this late, the process of this manager counts as suspended.
const SUSPENSION_MIN: Duration = Duration::from_millis(200);
/// Time for which [`lead`] sleeps if no expiry or evaluation is due. Any event ends it earlier.
const IDLE_PERIOD: Duration = Duration::from_secs(3600);

/// The dispatcher of a manager. Clones share all state. On a follower, it only redirects agents to
/// the leader.
#[derive(Clone)]
pub struct Dispatcher {
    pub(crate) options: Arc<Options>,
    leadership: Arc<Mutex<Option<Arc<Leadership>>>>,
    memory: MemoryReports,
}

impl Dispatcher {
    /// Creates an inactive dispatcher.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self {
            options: Arc::new(options),
            leadership: Arc::default(),
            memory: MemoryReports::default(),
        }
    }

    /// Serves sessions until `shutdown`. Runs while this manager is the leader.
    #[boxed::future]
    pub async fn run(&self, shutdown: CancellationToken, monitor: LoopMonitor) {
        let (writer, queue) = Writer::new();
        let (event_writer, event_writer_loop) = EventWriter::new(self.options.proposer.clone());
        let mut term = Leadership::new(&self.options, writer, event_writer);
        term.loads.memory = self.memory.clone();
        // The reports of an earlier term can be months old.
        self.memory.change(BTreeMap::clear);
        let leadership = Arc::new(term);
        let guard = LeadershipGuard { dispatcher: self, leadership: leadership.clone() };
        let mut loops = JoinSet::new();
        loops.spawn(event_writer_loop);
        let options = &self.options;
        loops.spawn(queue.commit_all(
            options.proposer.clone(),
            options.system.clone(),
            monitor.clone(),
        ));
        // The watch starts before the state is read, so that no change is missed.
        let watch = options.store.watch();
        let planner_watch = options.store.watch();
        if shutdown.run_until_cancelled(inherit_nodes(&leadership)).await.is_some() {
            // The plan for copies of images must exist before the first session. Nodes that
            // received an empty plan would release their copies for a moment.
            let mut copy_planner = CopyPlanner::default();
            copy_planner.plan(&leadership);
            *self.leadership.lock() = Some(leadership.clone());
            loops.spawn(copy_planner.run(leadership.clone(), planner_watch));
            let leading = lead(&leadership, watch, &monitor);
            tokio::select! {
                biased;
                _ = shutdown.run_until_cancelled(leading) => {}
                () = pass_on_panics(&mut loops) => {}
            }
        }
        // Dropping the guard ends all sessions. The writer must run until they have finished.
        drop(guard);
        leadership.sessions.close();
        leadership.sessions.wait().await;
        drop(leadership);
        // Aborts the background loops. The writer's current transaction may still be committed.
        loops.shutdown().await;
    }

    /// Number of nodes with a session.
    pub fn sessions(&self) -> usize {
        let leadership = self.leadership();
        leadership.map_or(0, |leadership| leadership.liveness().sessions().count())
    }

    /// Whether this manager is the leader and has a session with the node.
    pub fn has_session(&self, node: NodeId) -> bool {
        let leadership = self.leadership();
        leadership.is_some_and(|leadership| leadership.liveness().session(node).is_some())
    }

    /// The processor use of tasks that nodes have reported since the last call.
    pub fn take_loads(&self) -> Vec<TaskLoad> {
        self.leadership().map_or(vec![], |leadership| leadership.loads.take_task_loads())
    }

    /// The memory that nodes report while this manager is the leader.
    pub fn memory(&self) -> MemoryReports {
        self.memory.clone()
    }

    /// The counts of requests that proxies have reported since the last call.
    pub fn take_requests(&self) -> Vec<(NodeId, RequestReport)> {
        self.leadership().map_or(vec![], |leadership| leadership.loads.take_requests())
    }

    /// The routes whose visitors get errors. `None` unless this manager is the leader.
    pub fn failing_routes(&self) -> Option<Vec<FailingRoute>> {
        let leadership = self.leadership()?;
        Some(leadership.failing_routes.current(&leadership.store.state()))
    }

    pub(crate) fn leadership(&self) -> Option<Arc<Leadership>> {
        self.leadership.lock().clone()
    }
}

/// Ends a leadership when dropped, also by a panic. Agents would otherwise stay with a manager that
/// ignores them.
struct LeadershipGuard<'a> {
    dispatcher: &'a Dispatcher,
    leadership: Arc<Leadership>,
}

impl Drop for LeadershipGuard<'_> {
    fn drop(&mut self) {
        *self.dispatcher.leadership.lock() = None;
        self.leadership.ended.cancel();
    }
}

/// Panics when one of the loops does, and never returns.
async fn pass_on_panics(loops: &mut JoinSet<()>) {
    while let Some(ended) = loops.join_next().await {
        background::joined(ended);
    }
    std::future::pending().await
}

/// Sessions end with their leader, so a new one marks ready nodes as unknown until they register.
async fn inherit_nodes(leadership: &Leadership) {
    let mut backoff = Backoff::new(INHERIT_PAUSE_MIN, INHERIT_PAUSE_MAX);
    loop {
        let actions = leadership.inherit_nodes(&leadership.store.state(), Instant::now());
        if actions.is_empty() {
            return;
        }
        match leadership.writer.commit(actions).await {
            // Repeated, because entries that were applied meanwhile may contain more nodes.
            Ok(()) => continue,
            Err(error @ (ProposeError::Shutdown | ProposeError::Interrupted)) => {
                tracing::debug!(%error, "lost leadership")
            }
            Err(error) => {
                tracing::warn!(%error, "failed to record node states after leader election, retrying")
            }
        }
        tokio::time::sleep(backoff.next_delay(failure::random())).await;
    }
}

/// Returns the changes in the statuses of connected nodes.
fn check_statuses(leadership: &Leadership, isolation: &mut IsolationCheck) -> Vec<Action> {
    let state = leadership.store.state();
    let actions = isolation.plan(&state, |node| leadership.reaches(&state, node));
    // Each action replaces a whole status, so the copies wait for the next check.
    if !actions.is_empty() {
        return actions;
    }
    let has_session = |node| leadership.liveness().session(node).is_some();
    leadership.copies.plan(&state, Instant::now(), has_session)
}

/// Forwards commits to the sessions and expires nodes, until dropped. While a guard `step` lives,
/// `monitor` sees this loop as busy, so that it can detect a hang.
async fn lead(leadership: &Leadership, mut watch: store::Watch, monitor: &LoopMonitor) {
    let mut orphans = OrphanPlanner::default();
    let mut orphan_timer = tokio::time::interval(ORPHANS_PERIOD);
    orphan_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut isolation = IsolationCheck::default();
    let mut isolation_timer = tokio::time::interval(isolation::CHECK_PERIOD);
    isolation_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut version = leadership.store.state().version();
    leadership.resync(&leadership.store.state());
    let mut next_evaluation = Instant::now();
    // Dead peers are evaluated at `next_evaluation`, which reports can advance to this limit.
    let mut earliest_evaluation = next_evaluation;
    loop {
        let step = monitor.activity().begin();
        // The sessions have been notified of all changes up to `version`.
        monitor.record_run(leadership.system.now(), version, leadership.writer.queue_length());
        if next_evaluation <= Instant::now() {
            let again_at =
                leadership.evaluate_dead_peers(&leadership.store.state(), Instant::now());
            next_evaluation = again_at.unwrap_or_else(|| Instant::now() + IDLE_PERIOD);
            earliest_evaluation = Instant::now() + EVALUATION_INTERVAL_MIN;
        }
        let expiry =
            leadership.liveness().next_check().unwrap_or_else(|| Instant::now() + IDLE_PERIOD);
        drop(step);
        let actions = tokio::select! {
            event = watch.next() => {
                let _step = monitor.activity().begin();
                match event {
                    Event::Commit(commit) => {
                        leadership.handle_commit(&commit, Instant::now());
                        version = commit.version;
                    }
                    Event::Resync => {
                        version = leadership.store.state().version();
                        leadership.resync(&leadership.store.state());
                    }
                }
                continue;
            }
            // New reports of dead peers, and ended sessions, also notify `expiry_changed`.
            () = leadership.expiry_changed.notified() => {
                next_evaluation = next_evaluation.min(earliest_evaluation);
                continue;
            }
            () = tokio::time::sleep_until(next_evaluation) => {
                // After a suspension of this manager, nodes that seem not to have responded may
                // have a heartbeat waiting to be read.
                if next_evaluation.elapsed() >= SUSPENSION_MIN {
                    leadership.failure_detector.lock().postpone(Instant::now());
                }
                continue;
            }
            () = tokio::time::sleep_until(expiry) => {
                leadership.extend_after_suspension(expiry.elapsed());
                leadership.expire(&leadership.store.state(), Instant::now())
            }
            _ = orphan_timer.tick() => {
                orphans.plan(&leadership.store.state(), leadership.system.now())
            },
            _ = isolation_timer.tick() => {
                check_statuses(leadership, &mut isolation)
            },
        };
        if !actions.is_empty() {
            let _step = monitor.activity().begin();
            // This only waits until the write is queued, and drops the receiver of its result:
            // after a failed write, the same changes are due again a moment later.
            drop(leadership.writer.write(actions).await);
        }
    }
}
