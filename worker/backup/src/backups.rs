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
use types::{ClusterId, NodeId, System, TaskId, Timestamp};
use volume::{Shadow, VolumeStore};
use worker_api::ContainerParts;

use self::report::{Reporter, Results};
use crate::restic::{self, Restic};
use crate::{CommandError, Error};

/// The delay after a first failure. It doubles with each further one, up to the interval.
const RETRY_PAUSE: Duration = Duration::from_mins(1);
/// The longest sleep, because the schedule follows the wall clock, which can jump.
const SLEEP_MAX: Duration = Duration::from_mins(1);
const COMMAND_TIMEOUT: Duration = Duration::from_mins(30);
/// The time in which the managers must confirm a result, or else nothing is removed.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);

type Notices = watch::Receiver<Option<NodeNotice>>;

/// Everything that [`Backups`] needs from its node.
pub struct Parts {
    pub node: NodeId,
    pub swarm: ClusterId,
    pub containers: ContainerParts,
    pub restic: Restic,
    pub notices: Notices,
    pub dialer: Arc<dyn ManagerDialer>,
    /// The clock of the schedule.
    pub system: System,
}

/// The scheduled backups of this node.
pub struct Backups {
    parts: Parts,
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
pub async fn remove_leftovers(restic: &Restic, volumes: &VolumeStore) -> Result<(), Error> {
    restic.remove_leftovers().await?;
    let volumes = volumes.clone();
    Ok(blocking(move || volumes.retain_shadows(|_name| false)).await?)
}

impl Backups {
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        Self {
            parts,
            results: watch::Sender::default(),
            confirmed: watch::Sender::default(),
            retries: BTreeMap::new(),
            shadows: BTreeMap::new(),
        }
    }

    /// Runs until it is dropped, which cancels the current backup.
    #[boxed::future]
    pub async fn run(mut self) {
        let reporter = Reporter {
            runtime: self.parts.containers.executor.runtime().clone(),
            notices: self.parts.notices.clone(),
            dialer: self.parts.dialer.clone(),
            results: self.results.subscribe(),
            confirmed: self.confirmed.clone(),
            manager: None,
        };
        tokio::join!(reporter.run(), self.keep_schedule());
    }

    async fn keep_schedule(&mut self) {
        while let Err(error) =
            remove_leftovers(&self.parts.restic, self.parts.containers.executor.volumes()).await
        {
            tracing::error!(error = chain(&error), "failed to prepare backups, retrying");
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        loop {
            let notice = self
                .parts
                .notices
                .borrow_and_update()
                .clone()
                .filter(|notice| notice.node.id == self.parts.node);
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
                    tokio::time::timeout(time.min(SLEEP_MAX), changed(&mut self.parts.notices))
                        .await,
                ),
                None => changed(&mut self.parts.notices).await,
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
        let volumes = self.parts.containers.executor.volumes().clone();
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
        if last.served_requests < order.record.requests {
            Duration::ZERO
        } else if let Some((_delay, at)) = self.retries.get(&order.task) {
            at.saturating_duration_since(Instant::now())
        } else {
            time_until_next(last.saved_at, order.settings.every, self.parts.system.now())
        }
    }

    /// Makes one attempt, and publishes its result.
    async fn back_up(&mut self, order: &BackupOrder) {
        let name = &order.record.name;
        let mut result =
            BackupResult { served_requests: order.record.requests, ..self.last_result(order) };
        let saved = self.save(order, &mut result).await;
        self.remove_unused_shadows().await;
        result.error = saved.as_ref().err().map_or_else(String::new, |error| chain(error));
        let publish = |result: &BackupResult| {
            self.results.send_modify(|results| {
                drop(results.insert(order.task, (order.set_up_at, result.clone())))
            });
        };
        publish(&result);
        if saved.is_err() {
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
        if let Err(error) = self.maintain(order, &mut result.pruned_at).await {
            result.error = chain(&Error::Maintenance(error));
        }
        publish(&result);
    }

    /// Removes expired snapshots, and once a day their data.
    async fn maintain(
        &self,
        order: &BackupOrder,
        pruned_at: &mut Timestamp,
    ) -> Result<(), restic::Error> {
        let Parts { restic, system, .. } = &self.parts;
        restic.expire(&order.repository, order.record.subject.slot, order.settings.keep).await?;
        if order.may_prune {
            restic.prune_if_due(&order.repository, pruned_at, system.now()).await?;
        }
        Ok(())
    }

    /// Changes `result` only after a success.
    async fn save(&mut self, order: &BackupOrder, result: &mut BackupResult) -> Result<(), Error> {
        let repository = &order.repository;
        let may_create = order.may_create && result.snapshot.is_empty();
        let is_missing = match self.parts.restic.unlock(repository).await {
            Err(restic::Error::Missing(_)) if may_create => true,
            unlocked => unlocked.map(|()| false)?,
        };
        if !order.command.trim().is_empty() {
            self.run_command(order).await?;
        }
        // restic needs seconds to derive the key of a new repository, while the copy waits for the disk.
        let restic = self.parts.restic.clone();
        let create = async { if is_missing { restic.create(repository).await } else { Ok(()) } };
        let (created, copy) = tokio::join!(Box::pin(create), Box::pin(self.copy(order)));
        created?;
        let copy = copy?;
        let tags = Snapshot {
            slot: order.record.subject.slot,
            generation: order.generation,
            swarm: self.parts.swarm.to_string(),
            ..Snapshot::default()
        };
        result.snapshot = self
            .parts
            .restic
            .save(repository, &order.record.name, &tags, &copy.directories)
            .await?;
        result.saved_at = copy.made_at;
        result.pause = copy.pause;
        result.generation = order.generation;
        result.volumes.clone_from(&order.volumes);
        Ok(())
    }

    async fn run_command(&self, order: &BackupOrder) -> Result<(), CommandError> {
        let attached = self.parts.containers.executor.runtime().attach(order.task.as_str()).await?;
        let container = attached.ok_or(CommandError::TaskEnded)?;
        let shell = ["/bin/sh", "-c", &order.command].map(str::to_owned);
        let ended = container.exec(&shell, COMMAND_TIMEOUT).await?;
        match ended.code {
            _ if ended.timed_out => Err(CommandError::Timeout(COMMAND_TIMEOUT)),
            0 => Ok(()),
            code => Err(CommandError::Exit { code, output: ended.output.trim().to_owned() }),
        }
    }
}

fn time_until_next(saved_at: Timestamp, every: Duration, now: Timestamp) -> Duration {
    let is_clock_set_back = saved_at.since(now) > every;
    if is_clock_set_back { Duration::ZERO } else { saved_at.plus(every).since(now) }
}

/// Waits for the next notice, and forever when the daemon stops.
async fn changed(notices: &mut Notices) {
    if notices.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn schedule_follows_the_clock() {
        let saved_at = Timestamp::from_secs(1000);
        for (name, now, expected) in [
            ("just saved", 1000, 60),
            ("nearly due", 1059, 1),
            ("overdue", 5000, 0),
            ("the clock is slightly behind", 990, 70),
            ("the clock was set back", 900, 0),
        ] {
            let time = time_until_next(saved_at, Duration::from_mins(1), Timestamp::from_secs(now));
            assert_eq!(time.as_secs(), expected, "{name}");
        }
    }
}
