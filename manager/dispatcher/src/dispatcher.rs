//! Handle of the dispatcher, and its tasks on the leader.

use std::sync::Arc;
use std::time::Duration;

use event_log::EventWriter;
use failure::Backoff;
use parking_lot::Mutex;
use store::{Event, LoopMonitor, ProposeError};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use types::NodeId;
use types::autoscale::TaskLoad;
use types::route::RequestReport;

use crate::Options;
use crate::image_copies::Copier;
use crate::leadership::Leadership;
use crate::orphans::Orphans;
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
/// Time for which [`lead`] sleeps if no expiry or evaluation is due.
const IDLE_PERIOD: Duration = Duration::from_secs(3600);

/// The dispatcher of a manager. Clones share all state. Unless this manager is the leader, it
/// redirects agents to the leader.
#[derive(Clone)]
pub struct Dispatcher {
    pub(crate) options: Arc<Options>,
    leadership: Arc<Mutex<Option<Arc<Leadership>>>>,
}

impl Dispatcher {
    /// Creates an inactive dispatcher.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options: Arc::new(options), leadership: Arc::default() }
    }

    /// Serves sessions until `shutdown`. Runs while this manager is the leader.
    #[boxed::future]
    pub async fn run(&self, shutdown: CancellationToken, monitor: LoopMonitor) {
        let (writer, queue) = Writer::new();
        let (event_writer, writing_events) = EventWriter::new(self.options.proposer.clone());
        let leadership = Arc::new(Leadership::new(&self.options, writer, event_writer));
        let guard = LeadershipGuard { dispatcher: self, leadership: leadership.clone() };
        let mut tasks = JoinSet::new();
        tasks.spawn(writing_events);
        let options = &self.options;
        tasks.spawn(queue.commit_all(
            options.proposer.clone(),
            options.system.clone(),
            monitor.clone(),
        ));
        // The watch starts before the state is read, so that no change is missed.
        let watch = options.store.watch();
        let copy_watch = options.store.watch();
        if shutdown.run_until_cancelled(inherit_nodes(&leadership)).await.is_some() {
            // The plan for copies of images must exist before the first session. Nodes that
            // received an empty plan would release their copies for a moment.
            let mut copier = Copier::default();
            copier.plan(&leadership);
            self.set_leadership(Some(leadership.clone()));
            tasks.spawn(copier.run(leadership.clone(), copy_watch));
            let leading = lead(&leadership, watch, &monitor);
            shutdown.run_until_cancelled(leading).await;
        }
        drop(guard);
        leadership.sessions.close();
        leadership.sessions.wait().await;
        drop(leadership);
        // Aborts the background tasks. The writer's current transaction may still be committed.
        tasks.shutdown().await;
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
        self.leadership().map_or(vec![], |leadership| leadership.loads.take())
    }

    /// The requests that proxies have reported since the last call.
    pub fn take_requests(&self) -> Vec<(NodeId, RequestReport)> {
        self.leadership().map_or(vec![], |leadership| leadership.loads.take_requests())
    }

    /// The current leadership, if this manager is the leader.
    pub(crate) fn leadership(&self) -> Option<Arc<Leadership>> {
        self.leadership.lock().clone()
    }

    fn set_leadership(&self, leadership: Option<Arc<Leadership>>) {
        *self.leadership.lock() = leadership;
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
        self.dispatcher.set_leadership(None);
        self.leadership.token.cancel();
    }
}

/// Marks the nodes of the previous leader as unknown before any of them registers.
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
            Err(error @ ProposeError::Shutdown) => tracing::debug!(%error, "lost leadership"),
            Err(error) => {
                tracing::warn!(%error, "failed to record node states after leader election, retrying")
            }
        }
        tokio::time::sleep(backoff.next_delay(failure::random())).await;
    }
}

/// Forwards commits to the sessions and expires nodes, until dropped. `monitor` reports a step of
/// this loop as long as the guard `step` lives.
async fn lead(leadership: &Leadership, mut watch: store::Watch, monitor: &LoopMonitor) {
    let mut orphans = Orphans::default();
    let mut look_for_orphans = tokio::time::interval(ORPHANS_PERIOD);
    look_for_orphans.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut version = leadership.store.state().version();
    leadership.resync(&leadership.store.state());
    let mut evaluate_at = Instant::now();
    let mut may_evaluate_at = evaluate_at;
    loop {
        let step = monitor.activity().begin();
        // The sessions have been notified of all changes up to `version`.
        monitor.record_run(leadership.system.now(), version, leadership.writer.queue_length());
        if evaluate_at <= Instant::now() {
            let again_at =
                leadership.evaluate_dead_peers(&leadership.store.state(), Instant::now());
            evaluate_at = again_at.unwrap_or_else(|| Instant::now() + IDLE_PERIOD);
            may_evaluate_at = Instant::now() + EVALUATION_INTERVAL_MIN;
        }
        let expiry =
            leadership.liveness().next_expiry().unwrap_or_else(|| Instant::now() + IDLE_PERIOD);
        drop(step);
        let actions = tokio::select! {
            event = watch.next() => {
                let _step = monitor.activity().begin();
                match event {
                    Event::Commit(commit) => {
                        leadership.mark_sessions(&commit, Instant::now());
                        version = commit.version;
                    }
                    Event::Resync => {
                        version = leadership.store.state().version();
                        leadership.resync(&leadership.store.state());
                    }
                }
                continue;
            }
            () = leadership.expiry_changed.notified() => {
                evaluate_at = evaluate_at.min(may_evaluate_at);
                continue;
            }
            () = tokio::time::sleep_until(evaluate_at) => {
                // After a suspension of this manager, nodes that seem not to have responded may
                // have a heartbeat waiting to be read.
                if evaluate_at.elapsed() >= SUSPENSION_MIN {
                    leadership.failure_detector().postpone(Instant::now());
                }
                continue;
            }
            () = tokio::time::sleep_until(expiry) => {
                leadership.extend_after_pause(expiry.elapsed());
                leadership.expire(&leadership.store.state(), Instant::now())
            }
            _ = look_for_orphans.tick() => {
                orphans.plan(&leadership.store.state(), leadership.system.now())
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
