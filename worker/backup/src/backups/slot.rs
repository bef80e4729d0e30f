//! The schedule of one slot: its backups, and the care of its repository.

use std::time::Duration;

use failure::chain;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};
use types::Timestamp;
use types::backup::{
    BackupOrder, BackupResult, BackupSettings, LogPosition, Release, SavedPath, SlotResult,
    Snapshot,
};
use worker_api::volumes::command::{self, CommandError};
use worker_api::volumes::schedules::Upload;

use super::copy::Saved;
use super::{Backups, Key, RETRY_PAUSE, changed};
use crate::Error;
use crate::care::{Job, Next, Occasion};
use crate::restic::{self, Listing};

/// The longest sleep, because the schedule follows the wall clock, which can jump.
const SLEEP_MAX: Duration = Duration::from_mins(1);
/// The time in which the managers must confirm a result, or else nothing is removed.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that another node may need to create a repository. It usually takes two seconds.
const CREATION_TIME_MAX: Duration = Duration::from_secs(30);

/// The next attempt after a failure.
#[derive(Clone, Copy)]
struct Retry {
    delay: Duration,
    at: Instant,
    /// Other settings may be the remedy, so they end the delay.
    settings: BackupSettings,
}

pub(super) struct Slot<'a> {
    node: &'a Backups,
    order: BackupOrder,
    /// It can be newer than that in the order.
    result: BackupResult,
    retry: Option<Retry>,
    next: Next,
    /// No care is due before this time, because no manager has responded.
    cut_off_until: Instant,
    /// While the last snapshots are those of deployments, which run no command: the time of the
    /// one before them. The schedule then counts from there.
    commanded_at: Option<Timestamp>,
}

impl<'a> Slot<'a> {
    pub(super) fn new(node: &'a Backups, order: BackupOrder) -> Self {
        let result = order.record.result.clone();
        Self {
            node,
            order,
            result,
            retry: None,
            next: Next::Wait,
            cut_off_until: Instant::now(),
            commanded_at: None,
        }
    }

    /// Runs until the order has ended, and its current job with it.
    pub(super) async fn run(mut self) {
        let node = self.node;
        let key = Key::of(&self.order);
        let mut notices = node.parts.notices.clone();
        let mut uploads = self.accept_uploads();
        while let Some(order) = node.order(&mut notices, key) {
            self.order = order;
            self.result.health.merge(&self.order.record.result.health);
            self.result.health.suspect(self.order.unreadable_at);
            if let Ok(upload) = uploads.try_recv() {
                self.upload(upload).await;
                continue;
            }
            match (self.time_until_backup(), self.time_until_care()) {
                (Duration::ZERO, _) => node.in_turn(Box::pin(self.back_up(None))).await,
                (_, Duration::ZERO) => node.in_turn(Box::pin(self.care(Occasion::Schedule))).await,
                (backup, care) => tokio::select! {
                    _ = timeout(backup.min(care).min(SLEEP_MAX), changed(&mut notices)) => {}
                    Some(upload) = uploads.recv() => self.upload(upload).await,
                },
            }
        }
        // The deployment that has made a copy can replace the task before the upload begins.
        uploads.close();
        while let Some(upload) = uploads.recv().await {
            self.upload(upload).await;
        }
    }

    /// Lets deployments copy the volumes of this slot in their own pause.
    fn accept_uploads(&self) -> mpsc::Receiver<Upload> {
        let key = Key::of(&self.order);
        let notices = self.node.parts.notices.clone();
        self.node.parts.containers.schedules.add(move || {
            notices.borrow().as_ref()?.backups.iter().find(|order| Key::of(order) == key).cloned()
        })
    }

    async fn upload(&mut self, upload: Upload) {
        let node = self.node;
        let last_saved_at = self.result.saved_at;
        let is_outdated = upload.made_at < last_saved_at;
        if !self.order.command.trim().is_empty() {
            self.commanded_at.get_or_insert(last_saved_at);
        }
        node.in_turn(Box::pin(self.back_up(Some(upload)))).await;
        // The snapshot with the highest counter must not stay behind one that has overtaken it.
        if is_outdated {
            self.next = Next::Save;
        }
    }

    fn is_requested(&self) -> bool {
        self.result.served_requests < self.order.record.requests
    }

    /// Whether the log has begun a history that no snapshot starts yet.
    fn has_new_history(&self) -> bool {
        let position = log_position(&self.order);
        position.is_set() && position.history != self.result.log.history
    }

    fn has_new_path(&self) -> bool {
        let known = &self.result.paths;
        self.order.paths.iter().any(|path| known.iter().all(|found| found.path != *path))
    }

    fn has_new_volume(&self) -> bool {
        let mut unsaved = self.order.volumes.difference(&self.result.volumes);
        unsaved.any(|name| self.result.paths.iter().all(|waiting| waiting.path != *name))
    }

    /// Whether the owner of waiting data has named it, or has left it out.
    fn has_choice(&self) -> bool {
        let mut waiting = self.result.paths.iter().filter(|found| found.is_waiting());
        waiting.any(|found| !self.order.unnamed.contains(&found.path))
    }

    fn time_until_backup(&self) -> Duration {
        let Self { order, result, .. } = self;
        match self.retry {
            _ if self.is_requested() || self.next == Next::Save => Duration::ZERO,
            _ if self.has_choice() => Duration::ZERO,
            Some(retry) if retry.settings != order.settings => Duration::ZERO,
            Some(retry) => retry.at.saturating_duration_since(Instant::now()),
            None if self.has_new_volume() || self.has_new_path() || self.has_new_history() => {
                Duration::ZERO
            }
            None if order.task.is_none() && result.is_final && result.error.is_empty() => {
                Duration::MAX
            }
            None => {
                let saved_at = self.commanded_at.unwrap_or(result.saved_at);
                time_until_next(saved_at, order.settings.every, self.node.parts.system.now())
            }
        }
    }

    fn time_until_care(&self) -> Duration {
        if !self.order.may_prune || self.result.snapshot.is_empty() {
            return Duration::MAX;
        }
        let time = self.result.health.time_until_care(self.node.parts.system.now());
        time.max(self.cut_off_until.saturating_duration_since(Instant::now()))
    }

    fn job(&self) -> Job<'_> {
        Job {
            restic: &self.node.parts.restic,
            repository: &self.order.repository,
            slot: self.order.record.subject.slot,
            settings: self.order.settings,
            is_caretaker: self.order.may_prune,
            system: &self.node.parts.system,
        }
    }

    /// Returns the serial number of the report.
    fn publish(&self) -> u64 {
        let Key { subject, task, set_up_at } = Key::of(&self.order);
        let report = SlotResult { task, subject, set_up_at, result: self.result.clone() };
        self.node.report(|reports| drop(reports.slots.insert(subject, report)))
    }

    /// Makes one attempt, with the copy of a deployment or else a new one, and publishes its result.
    async fn back_up(&mut self, upload: Option<Upload>) {
        let may_be_remedied = self.is_requested() || self.retry.is_some();
        if upload.is_none() {
            self.next = Next::Wait;
            self.commanded_at = None;
            self.result.paths.retain(|found| !found.is_waiting());
            match self.node.copies.survey(&self.order).await {
                Ok(paths) => self.announce(paths),
                Err(error) => {
                    self.result.served_requests = self.order.record.requests;
                    return self.fail(&error);
                }
            }
            self.result.served_requests = self.order.record.requests;
        }
        let listed = match self.job().snapshots().await {
            Err(restic::Error::Missing(_))
                if self.order.may_create && self.result.snapshot.is_empty() =>
            {
                // This slot stands in for the first one, whose node may still be creating the
                // repository for a task that was just replaced. A second creation would destroy it.
                if self.order.record.subject.slot > 1 && self.retry.is_none() {
                    return self.retry_after(CREATION_TIME_MAX);
                }
                None
            }
            Err(restic::Error::Missing(location)) if !self.result.snapshot.is_empty() => {
                return self.lose_repository(location);
            }
            Err(error) => return self.fail(&error.into()),
            Ok(listing) => Some(listing),
        };
        match Box::pin(self.save(listed, upload)).await {
            Ok(result) => {
                let task = &self.order.record.name;
                tracing::info!(task, snapshot = result.snapshot, pause = ?result.pause, "backup saved");
                self.result = result;
                self.retry = None;
                if may_be_remedied {
                    self.result.health.retry();
                }
                self.care(Occasion::Saved).await;
            }
            Err(error) => {
                self.fail(&error);
                if let Error::Restic(cause) = &error {
                    self.care(Occasion::of_failure(cause)).await;
                }
            }
        }
    }

    /// Users see the size of a new path before its upload, which can take days.
    fn announce(&mut self, paths: Vec<SavedPath>) {
        let is_new = self.has_new_path();
        self.result.paths = paths;
        if is_new {
            self.publish();
        }
    }

    /// A repository that is gone counts as damaged, so one that returns is checked completely.
    fn lose_repository(&mut self, location: String) {
        let error = Error::RepositoryGone(location);
        if self.order.may_prune {
            let health = &mut self.result.health;
            health.damage = Some("it was missing".to_owned());
            health.error = Some(error.to_string());
            health.revision += 1;
        }
        self.fail(&error);
    }

    fn fail(&mut self, error: &Error) {
        self.result.error = chain(error);
        let public_error = types::program_output::without(&self.result.error);
        tracing::warn!(task = self.order.record.name, error = public_error, "backup failed");
        let delay = self.retry.map_or(RETRY_PAUSE, |retry| retry.delay * 2);
        self.retry_after(delay.min(self.order.settings.every));
        self.publish();
    }

    fn retry_after(&mut self, delay: Duration) {
        let settings = self.order.settings;
        self.retry = Some(Retry { delay, at: Instant::now() + delay, settings });
    }

    async fn care(&mut self, occasion: Occasion) {
        // A node that is cut off must not remove snapshots: a restore elsewhere may be reading them.
        let serial = self.publish();
        let mut confirmed = self.node.confirmed.subscribe();
        let is_confirmed =
            timeout(CONFIRMATION_TIMEOUT, confirmed.wait_for(|last| *last >= serial)).await.is_ok();
        let order = self.node.order(&mut self.node.parts.notices.clone(), Key::of(&self.order));
        if !is_confirmed || order.is_none() {
            self.cut_off_until = Instant::now() + RETRY_PAUSE;
            return;
        }
        let mut health = self.result.health.clone();
        self.next = self.job().care(&mut health, occasion).await;
        self.result.health = health;
        self.publish();
    }

    /// `listing` is `None` if the repository must be created.
    async fn save(
        &self,
        listing: Option<Listing>,
        upload: Option<Upload>,
    ) -> Result<BackupResult, Error> {
        let node = self.node;
        let (order, copied) = match upload {
            Some(Upload { order, shadows, recall, made_at, pause }) => {
                (order, Some((shadows, recall, Saved { made_at, pause, ..Saved::default() })))
            }
            None => (self.order.clone(), None),
        };
        let (order, paths) = self.without_refused_paths(order)?;
        let order = &order;
        let is_of_deployment = copied.is_some();
        if !is_of_deployment {
            self.run_command().await?;
        }
        let prepare = async {
            match copied {
                Some((lent, recall, saved)) => {
                    node.copies.prepared(order, lent, recall, saved).await
                }
                None => node.copies.prepare(order).await,
            }
        };
        // restic needs seconds to derive the key of a new repository, while the copy waits for the disk.
        let is_missing = listing.is_none();
        let create = async {
            if is_missing { node.parts.restic.create(&order.repository).await } else { Ok(()) }
        };
        let (created, copy) = tokio::join!(Box::pin(create), Box::pin(prepare));
        created?;
        let tags = Snapshot {
            generation: order.generation,
            swarm: node.parts.swarm.to_string(),
            release: if is_of_deployment { order.release } else { self.present_release() },
            paths,
            log: log_position(order),
            ..Snapshot::default()
        };
        let existing = listing.unwrap_or_default();
        let new = self.job().next_snapshot(&order.record.name, tags, &existing, &self.result);
        let saved = copy?.save(&new).await?;
        Ok(BackupResult {
            snapshot: saved.snapshot,
            saved_at: saved.made_at,
            pause: saved.pause,
            disk_bytes: saved.disk_bytes,
            disk_bytes_max: saved.disk_bytes_max,
            generation: new.tags.generation,
            counter: new.tags.counter.unwrap_or(0),
            volumes: order.volumes.clone(),
            log: new.tags.log,
            is_final: order.task.is_none(),
            error: String::new(),
            ..self.result.clone()
        })
    }

    /// Also returns the paths that remain. A refused one must not cost the other data its backup.
    fn without_refused_paths(
        &self,
        mut order: BackupOrder,
    ) -> Result<(BackupOrder, Vec<SavedPath>), Error> {
        let mut saved = vec![];
        let mut reasons = vec![];
        for found in &self.result.paths {
            if !order.paths.contains(&found.path) && !order.volumes.remove(&found.path) {
                continue;
            }
            match &found.refusal {
                Some(reason) => reasons.push(format!("{}: {reason}", found.path)),
                None => saved.push(found.clone()),
            }
        }
        order.paths = saved.iter().map(|found| found.path.clone()).collect();
        if order.volumes.is_empty() && saved.is_empty() {
            return Err(Error::OnlyRefusedPaths(reasons.join("; ")));
        }
        Ok((order, saved))
    }

    /// A deployment can begin during a copy, and its migration may then be part of the snapshot.
    fn present_release(&self) -> Release {
        let order = self.node.order(&mut self.node.parts.notices.clone(), Key::of(&self.order));
        order.map_or(self.order.release, |order| order.release)
    }

    async fn run_command(&self) -> Result<(), CommandError> {
        let BackupOrder { task, command, .. } = &self.order;
        let Some(task) = task.filter(|_| !command.trim().is_empty()) else { return Ok(()) };
        command::run(&self.node.parts.containers, task, command).await
    }
}

fn log_position(order: &BackupOrder) -> LogPosition {
    order.record.log.as_ref().map(|log| log.position_of(order.task)).unwrap_or_default()
}

fn time_until_next(saved_at: Timestamp, every: Duration, now: Timestamp) -> Duration {
    let is_clock_set_back = saved_at.since(now) > every;
    if is_clock_set_back { Duration::ZERO } else { saved_at.plus(every).since(now) }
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
