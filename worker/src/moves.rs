//! Moves volumes between nodes, as the managers order in notices: their messages about this node.
//!
//! The managers send the same order to the source and the target, and advance its phase. The target
//! reads the volumes from the source in one stream, and reports its progress in the description of
//! its node. The `volume` crate defines the content of the stream.
//!
//! ```text
//! managers   Copying              Stopping             Switched
//! target     reads ... CaughtUp   reads ... Verified   settles, Finished
//! source     sends passes         sends the last pass  settles, Finished
//! ```
//!
//! The first pass copies the files, and each later one their changes. The managers then decide to
//! switch to the new copy or to cancel, and each node settles: it applies that to its volumes. An
//! interrupted stream fails the move. Both nodes then wait for the decision, without a time limit.

mod relay;
mod restore;
mod source;
mod target;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use agent::NodeNotice;
use background::{blocking, joined};
use backup::restic::Restic;
use containers::ContainerExecutor;
use failure::chain;
use image_transfer::PeerDialer;
use tokio::sync::watch;
use tokio::task::JoinSet;
use types::NodeId;
use types::volume_move::{MoveOrder, MovePhase, MoveStep};
use volume::{PathOutcome, VolumeStore};

use crate::Engine;

/// Delay before the next attempt to apply the decision, while the volumes are still in use.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// Delay before the next attempt to apply the decision after a disk error.
const ERROR_PAUSE: Duration = Duration::from_secs(5);
/// Maximum length of a reported error in bytes. An error can contain a long path, and the
/// description of a node has a size limit.
const ERROR_BYTES_MAX: usize = 500;

/// This node's side of volume moves, as source or as target. Clones share all state.
#[derive(Clone)]
pub struct VolumeMoves {
    node: NodeId,
    volumes: VolumeStore,
    /// `None` if the executor does not run real containers, as in simulations.
    executor: Option<ContainerExecutor>,
    restic: Option<Restic>,
    notices: watch::Receiver<Option<NodeNotice>>,
    peers: Arc<dyn PeerDialer>,
    /// The connections of receivers to databases. Each ends with its request.
    relays: tokio_util::task::TaskTracker,
}

impl VolumeMoves {
    #[must_use]
    pub fn new(
        node: NodeId,
        (engine, volumes): (&Engine, &VolumeStore),
        notices: watch::Receiver<Option<NodeNotice>>,
        peers: Arc<dyn PeerDialer>,
    ) -> Self {
        Self {
            node,
            volumes: volumes.clone(),
            executor: engine.containers.as_ref().map(|parts| parts.executor.clone()),
            restic: engine.restic.clone(),
            notices,
            peers,
            relays: tokio_util::task::TaskTracker::new(),
        }
    }

    /// Runs until it is dropped, which ends the transfers to this node.
    #[boxed::future]
    pub async fn run(self) {
        let mut notices = self.notices.clone();
        notices.mark_changed();
        let mut started = BTreeSet::new();
        let mut jobs = JoinSet::new();
        loop {
            tokio::select! {
                Ok(()) = notices.changed() => {}
                Some(ended) = jobs.join_next() => {
                    joined(ended); // Passes on a panic of the job.
                }
                else => std::future::pending::<()>().await,
            }
            let Some(orders) = self.orders() else { continue };
            let ids: BTreeSet<u64> = orders.iter().map(|order| order.id).collect();
            self.volumes.set_moves(&ids);
            for order in orders {
                if !started.contains(&order.id) {
                    jobs.spawn(self.clone().carry_out(order));
                }
            }
            started = ids;
        }
    }

    /// The moves in the latest notice; `None` before the first one for this node.
    fn orders(&self) -> Option<Vec<MoveOrder>> {
        let latest = self.notices.borrow();
        let notice = latest.as_ref().filter(|notice| notice.node.id == self.node)?;
        Some(notice.volume_moves.clone())
    }

    fn has_backups(&self) -> bool {
        self.notices.borrow().as_ref().is_some_and(|notice| !notice.backups.is_empty())
    }

    fn order(&self, id: u64) -> Option<MoveOrder> {
        self.orders()?.into_iter().find(|order| order.id == id)
    }

    /// Waits until a move's order, or its absence, meets a condition. `None` also at a shutdown.
    async fn until(&self, id: u64, is_met: fn(Option<&MoveOrder>) -> bool) -> Option<MoveOrder> {
        let mut notices = self.notices.clone();
        loop {
            let order = self.order(id);
            if is_met(order.as_ref()) {
                return order;
            }
            notices.changed().await.ok()?;
        }
    }

    /// Waits until the managers have switched or canceled a move. `None` if they no longer know it.
    async fn decision(&self, id: u64) -> Option<MovePhase> {
        let decided = self.until(id, |order| order.is_none_or(|order| order.phase.is_decided()));
        Some(decided.await?.phase)
    }

    /// Receives the volumes if this node is the target. Then applies the decision of the managers,
    /// and retries until that succeeds.
    async fn carry_out(self, order: MoveOrder) {
        let id = order.id;
        if order.to == self.node && !order.phase.is_decided() {
            tokio::select! {
                received = self.receive(&order) => self.report_receipt(id, received),
                _ = self.decision(id) => {}
            }
        }
        while let Some(phase) = self.decision(id).await {
            let volumes = self.volumes.clone();
            let is_switched = phase == MovePhase::Switched;
            let names = order.volumes.clone();
            let has_old_copy = is_switched && order.to != self.node;
            // The target of a restore can have an old copy too, which it renames by itself.
            let may_rename = has_old_copy || order.restore.is_some();
            if may_rename && let Err(error) = self.note_stopped_volume_users().await {
                // This is safe: the volumes then count as in use, and the attempt is repeated.
                tracing::debug!(%error, "failed to find the containers that have ended");
            }
            let restored = order.restore.clone().filter(|_| order.to == self.node);
            let settle = move || {
                if let Some(restore) = restored {
                    let outcome =
                        if is_switched { restore::outcome(&restore) } else { PathOutcome::Discard };
                    volumes.settle_paths(id, &restore.paths, outcome)?;
                }
                if has_old_copy {
                    // A fence marks a copy for this move. One that an import has replaced lacks it.
                    volumes.fence_replaced(id, &names)?;
                }
                volumes.settle_move(id, &names, phase)
            };
            match blocking(settle).await {
                Ok(()) => {
                    tracing::info!(volumes = ?order.volumes, is_switched, "move of volumes ended");
                    self.volumes.report_move(id, |report| report.step = MoveStep::Finished);
                    return;
                }
                Err(error) if error.is_temporary() => tokio::time::sleep(BUSY_PAUSE).await,
                Err(error) => {
                    let error = chain(&error);
                    let volumes = &order.volumes;
                    tracing::error!(?volumes, error, "failed to end a move of volumes, retrying");
                    tokio::time::sleep(ERROR_PAUSE).await;
                }
            }
        }
    }

    fn report_receipt(&self, id: u64, received: Result<(), String>) {
        self.volumes.report_move(id, |report| match received {
            Ok(()) => report.step = MoveStep::Verified,
            Err(mut error) => {
                error.truncate(error.floor_char_boundary(ERROR_BYTES_MAX));
                report.step = MoveStep::Failed;
                report.error = error;
            }
        });
    }

    /// Reports to the volume store which containers from before the last restart of the daemon have
    /// ended, and so no longer use their volumes.
    async fn note_stopped_volume_users(&self) -> Result<(), executor::Error> {
        match &self.executor {
            Some(executor) => executor.note_idle_volume_users().await,
            None => Ok(()),
        }
    }
}
