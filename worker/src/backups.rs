//! Saves the volumes of this node's tasks, as the managers order in their notices.
//!
//! The node keeps the schedule by itself, also without managers, and makes one backup at a time:
//!
//! ```text
//! unlock    removes stale locks, and shows whether the repository is reachable
//! command   the label `swarm.backup-command` runs in the task
//! copy      the volumes are copied to their shadows, at last while their containers are paused
//! save      restic reads the shadows. The result goes to the managers.
//! expire    old snapshots are removed, if the managers have confirmed that result
//! ```

mod copy;
mod report;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use agent::{ManagerDialer, NodeNotice};
use background::blocking;
use failure::chain;
use tokio::sync::watch;
use tokio::time::Instant;
use types::backup::{BackupOrder, BackupResult, Snapshot};
use types::{ClusterId, NodeId, TaskId, Timestamp};
use volume::{Shadow, VolumeStore};
use worker_api::ContainerParts;

use self::report::{Reporter, Results};
use crate::Engine;
use crate::restic::{self, Restic};

/// The delay after a first failure. It doubles with each further one, up to the interval.
const RETRY_PAUSE: Duration = Duration::from_mins(1);
/// The longest sleep, because the schedule follows the wall clock, which can jump.
const SLEEP_MAX: Duration = Duration::from_mins(1);
const COMMAND_TIMEOUT: Duration = Duration::from_mins(30);
/// The time in which the managers must confirm a result, or else nothing is removed.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

type Notices = watch::Receiver<Option<NodeNotice>>;

/// The scheduled backups of this node.
pub struct Backups {
    node: NodeId,
    swarm: ClusterId,
    parts: ContainerParts,
    restic: Restic,
    notices: Notices,
    dialer: Arc<dyn ManagerDialer>,
    /// The results of this daemon, which are newer than those in the orders.
    results: watch::Sender<Results>,
    /// The results that the managers have stored.
    confirmed: watch::Sender<Results>,
    /// For each task whose last backup has failed, the delay and the time of the next attempt.
    retries: BTreeMap<TaskId, (Duration, Instant)>,
    shadows: BTreeMap<String, Shadow>,
}

/// Ends the restic of an earlier daemon, and only then removes the copies that it reads. It would
/// otherwise save a snapshot that lacks files.
pub(crate) async fn remove_leftovers(restic: &Restic, volumes: &VolumeStore) -> Result<(), String> {
    restic.remove_leftovers().await?;
    let volumes = volumes.clone();
    blocking(move || volumes.retain_shadows(|_name| false)).await.map_err(|error| chain(&error))
}

impl Backups {
    /// `None` if the engine runs no real containers.
    #[must_use]
    pub fn new(
        (swarm, node): (ClusterId, NodeId),
        engine: &Engine,
        notices: Notices,
        dialer: Arc<dyn ManagerDialer>,
    ) -> Option<Self> {
        Some(Self {
            node,
            swarm,
            parts: engine.containers.clone()?,
            restic: engine.restic.clone()?,
            notices,
            dialer,
            results: watch::Sender::default(),
            confirmed: watch::Sender::default(),
            retries: BTreeMap::new(),
            shadows: BTreeMap::new(),
        })
    }

    /// Runs until it is dropped, which cancels the current backup.
    #[boxed::future]
    pub async fn run(mut self) {
        let reporter = Reporter {
            runtime: self.parts.executor.runtime().clone(),
            notices: self.notices.clone(),
            dialer: self.dialer.clone(),
            results: self.results.subscribe(),
            confirmed: self.confirmed.clone(),
            manager: None,
        };
        tokio::join!(reporter.run(), self.keep_schedule());
    }

    async fn keep_schedule(&mut self) {
        while let Err(error) = remove_leftovers(&self.restic, self.parts.executor.volumes()).await {
            tracing::error!(error, "failed to prepare backups, retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        loop {
            let notice = self
                .notices
                .borrow_and_update()
                .clone()
                .filter(|notice| notice.node.id == self.node);
            let orders = notice.map(|notice| notice.backups).unwrap_or_default();
            self.forget_others(&orders).await;
            // Among those that are due, one that is slow or fails must not always come first.
            let rank = |order: &BackupOrder| {
                (self.retries.contains_key(&order.task), self.last_result(order).saved_at)
            };
            let next = orders
                .iter()
                .map(|order| (self.time_until_due(order), order))
                .min_by_key(|(time, order)| (*time, rank(order)));
            match next {
                Some((Duration::ZERO, order)) => Box::pin(self.back_up(order)).await,
                Some((time, _)) => drop(
                    tokio::time::timeout(time.min(SLEEP_MAX), changed(&mut self.notices)).await,
                ),
                None => changed(&mut self.notices).await,
            }
        }
    }

    /// Drops the results and the shadows that no order needs.
    async fn forget_others(&mut self, orders: &[BackupOrder]) {
        let order_of = |task: &TaskId| orders.iter().find(|order| order.task == *task);
        self.retries.retain(|task, _| order_of(task).is_some());
        self.results.send_if_modified(|results| {
            let count = results.len();
            results.retain(|task, (set_up_at, _)| {
                order_of(task).is_some_and(|order| order.set_up_at == *set_up_at)
            });
            results.len() != count
        });
        let count = self.shadows.len();
        let is_needed = |name: &String| {
            orders
                .iter()
                .any(|order| !order.settings.pause.is_zero() && order.volumes.contains(name))
        };
        self.shadows.retain(|name, _| is_needed(name));
        if self.shadows.len() != count {
            self.remove_unused_shadows().await;
        }
    }

    async fn remove_unused_shadows(&mut self) {
        let volumes = self.parts.executor.volumes().clone();
        let kept: Vec<String> = self.shadows.keys().cloned().collect();
        if let Err(error) =
            blocking(move || volumes.retain_shadows(|name| kept.iter().any(|other| other == name)))
                .await
        {
            tracing::warn!(error = chain(&error), "failed to remove the copies of volumes");
        }
    }

    fn last_result(&self, order: &BackupOrder) -> BackupResult {
        let results = self.results.borrow();
        results.get(&order.task).map_or(&order.record.result, |(_, result)| result).clone()
    }

    fn time_until_due(&self, order: &BackupOrder) -> Duration {
        let last = self.last_result(order);
        let now = Timestamp::now();
        if last.served_requests < order.record.requests {
            Duration::ZERO
        } else if let Some((_delay, at)) = self.retries.get(&order.task) {
            at.saturating_duration_since(Instant::now())
        } else if last.saved_at.since(now) > order.settings.every {
            Duration::ZERO // The clock was set back.
        } else {
            last.saved_at.plus(order.settings.every).since(now)
        }
    }

    /// Makes one attempt, and publishes its result.
    async fn back_up(&mut self, order: &BackupOrder) {
        let name = &order.record.name;
        let mut result =
            BackupResult { served_requests: order.record.requests, ..self.last_result(order) };
        let saved = self.save(order, &mut result).await;
        self.remove_unused_shadows().await;
        result.error = saved.err().unwrap_or_default();
        let publish = |result: &BackupResult| {
            self.results.send_modify(|results| {
                drop(results.insert(order.task, (order.set_up_at, result.clone())))
            });
        };
        publish(&result);
        if !result.error.is_empty() {
            tracing::warn!(task = name, error = result.error, "backup failed");
            let delay = self
                .retries
                .get(&order.task)
                .map_or(RETRY_PAUSE, |(delay, _)| *delay * 2)
                .min(order.settings.every);
            self.retries.insert(order.task, (delay, Instant::now() + delay));
            return;
        }
        tracing::info!(task = name, snapshot = result.snapshot, pause = ?result.pause, "backup saved");
        self.retries.remove(&order.task);

        // A node that is cut off must not remove snapshots: a restore elsewhere may be reading them.
        let mut confirmed = self.confirmed.subscribe();
        let confirmation = confirmed.wait_for(|results| {
            results.get(&order.task).is_some_and(|(_, stored)| *stored == result)
        });
        if tokio::time::timeout(CONFIRMATION_TIMEOUT, confirmation).await.is_err() {
            return;
        }
        let mut cleaned = self
            .restic
            .expire(&order.repository, order.record.subject.slot, order.settings.keep)
            .await;
        if cleaned.is_ok() && order.may_prune {
            cleaned = self.restic.prune_if_due(&order.repository, &mut result.pruned_at).await;
        }
        result.error = cleaned
            .err()
            .map(|error| format!("it is saved, but the repository has a problem: {error}"))
            .unwrap_or_default();
        publish(&result);
    }

    /// Changes `result` only after a success.
    async fn save(&mut self, order: &BackupOrder, result: &mut BackupResult) -> Result<(), String> {
        let repository = &order.repository;
        let may_create = order.may_create && result.snapshot.is_empty();
        let is_missing = match self.restic.unlock(repository).await {
            Err(restic::Error::Missing(_)) if may_create => true,
            unlocked => unlocked.map(|()| false)?,
        };
        if !order.command.trim().is_empty() {
            self.run_command(order).await?;
        }
        // restic needs seconds to derive the key of a new repository, while the copy waits for the disk.
        let restic = self.restic.clone();
        let create = async { if is_missing { restic.create(repository).await } else { Ok(()) } };
        let (created, copy) = tokio::join!(Box::pin(create), Box::pin(self.copy(order)));
        created?;
        let copy = copy?;
        let tags = Snapshot {
            slot: order.record.subject.slot,
            generation: order.generation,
            swarm: self.swarm.to_string(),
            ..Snapshot::default()
        };
        result.snapshot =
            self.restic.save(repository, &order.record.name, &tags, &copy.directories).await?;
        result.saved_at = copy.made_at;
        result.pause = copy.pause;
        result.generation = order.generation;
        result.volumes.clone_from(&order.volumes);
        Ok(())
    }

    async fn run_command(&self, order: &BackupOrder) -> Result<(), String> {
        let failed =
            |problem: &str| format!("the command in swarm.backup-command has failed: {problem}");
        let attached = self.parts.executor.runtime().attach(order.task.as_str()).await;
        let container = attached
            .map_err(|error| failed(&chain(&error)))?
            .ok_or_else(|| failed("the task has ended"))?;
        let shell = ["/bin/sh", "-c", &order.command].map(str::to_owned);
        let ended = container
            .exec(&shell, COMMAND_TIMEOUT)
            .await
            .map_err(|error| failed(&chain(&error)))?;
        match (ended.timed_out, ended.code) {
            (true, _) => Err(failed(&format!("it has not ended within {COMMAND_TIMEOUT:?}"))),
            (false, 0) => Ok(()),
            (false, code) => Err(failed(&format!("exit code {code}: {}", ended.output.trim()))),
        }
    }
}

/// Waits for the next notice, and forever when the daemon stops.
async fn changed(notices: &mut Notices) {
    if notices.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}
