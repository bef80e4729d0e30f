//! The life of a repository: the numbering of snapshots, their expiry, checks, repairs and tests.
//!
//! [`Job::care`] takes one step, so that its caller can report the [`Health`] after each:
//!
//! ```text
//! healthy    daily: expire, check the part of each day since the last check, prune
//! damaged    check all data, and remove what is damaged from the index
//! salvaged   the caller saves all files again, which also heals the snapshots that share them
//!            snapshots that still lack data become incomplete
//!            a check of all data makes the repository healthy, or else damaged until the next day
//! ```

use std::time::Duration;

use types::backup::{
    BackupResult, BackupSettings, DAY, Health, Repository, Retention, Snapshot, TestFailure,
    TestOrder,
};
use types::{System, Timestamp};

use crate::restic::{CHECK_PARTS, Error, Extent, Listing, NewSnapshot, Restic, select};

const RETRY_PAUSE: Duration = Duration::from_mins(30);
/// For this time after the last check, the lock of another slot's backup is no error.
const LOCKED_MAX: Duration = Duration::from_hours(48);
/// After more days without a check, one check reads all data.
const MISSED_DAYS_MAX: u64 = 7;

/// The work of one slot on its repository.
#[derive(Clone, Copy)]
pub struct Job<'a> {
    pub restic: &'a Restic,
    pub repository: &'a Repository,
    pub slot: u64,
    pub settings: BackupSettings,
    /// Whether this slot checks and repairs. The others only remove their own snapshots.
    pub is_caretaker: bool,
    pub system: &'a System,
}

/// The reason for a step of care.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// [`Health::time_until_care`] has passed.
    Schedule,
    Saved,
    /// An upload has failed.
    Failed,
    /// An upload has failed, and restic has named a lack of space.
    Full,
}

impl Occasion {
    #[must_use]
    pub fn of_failure(error: &Error) -> Self {
        if matches!(error, Error::Full(_)) { Self::Full } else { Self::Failed }
    }
}

/// The duty of the caller after a step of care.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// It follows the schedules of backups and of care. Care can be due again at once.
    Wait,
    /// It makes a backup now, because a repair needs one, or because there is room again.
    Save,
}

impl Job<'_> {
    pub async fn snapshots(&self) -> Result<Listing, Error> {
        self.restic.snapshots(self.repository, self.system.now()).await
    }

    /// The snapshot that follows those of `listing`. `tags` has the swarm and the generation.
    #[must_use]
    pub fn next_snapshot(
        &self,
        host: &str,
        mut tags: Snapshot,
        listing: &Listing,
        last: &BackupResult,
    ) -> NewSnapshot {
        let existing = listing.snapshots.iter().filter(|snapshot| snapshot.slot == self.slot);
        let highest =
            existing.clone().filter_map(|snapshot| snapshot.counter).fold(last.counter, u64::max);
        tags.counter = Some(highest.saturating_add(1));
        tags.slot = self.slot;
        tags.line = self.repository.lines.last().copied();
        tags.time = self.system.now();
        tags.generation = tags.generation.max(last.generation);
        // Managers without a record do not know of a generation from a clock that was ahead.
        if last.snapshot.is_empty() {
            let now_secs = Duration::from_nanos(tags.time.0).as_secs();
            let generations = existing.map(|snapshot| snapshot.generation);
            tags.generation =
                generations.filter(|secs| *secs > now_secs).fold(tags.generation, u64::max);
        }
        NewSnapshot { host: host.to_owned(), tags, rereads: last.health.damage.is_some() }
    }

    /// Takes the next step. Only the caretaker changes `health`.
    #[boxed::future]
    pub async fn care(&self, health: &mut Health, occasion: Occasion) -> Next {
        let mut new = health.clone();
        let next = match occasion {
            Occasion::Schedule | Occasion::Saved if new.damage.is_some() => {
                self.repair(&mut new, occasion).await
            }
            Occasion::Schedule => {
                self.maintain(&mut new).await;
                Next::Wait
            }
            Occasion::Saved | Occasion::Failed | Occasion::Full => {
                // The daily care reports an error that lasts.
                self.follow_backup(&mut new, occasion).await.unwrap_or_else(|error| {
                    let repository = self.repository.name.as_str();
                    tracing::warn!(repository, %error, "failed to remove old snapshots");
                    Next::Wait
                })
            }
        };
        if self.is_caretaker && new != *health {
            *health = Health { revision: health.revision + 1, ..new };
        }
        next
    }

    async fn follow_backup(&self, health: &mut Health, occasion: Occasion) -> Result<Next, Error> {
        let has_removed = !health.is_append_only && self.expire(health, occasion).await?;
        let needs_room =
            occasion == Occasion::Full || (occasion == Occasion::Failed && has_removed);
        if !needs_room || health.is_append_only {
            return Ok(Next::Wait);
        }
        self.restic.prune_in_place(self.repository).await?;
        match self.restic.prune(self.repository).await {
            // The room may suffice for a backup, although it does not for new packs.
            Ok(()) | Err(Error::Full(_)) if has_removed => Ok(Next::Save),
            outcome => outcome.map(|()| Next::Wait),
        }
    }

    /// Returns whether it has removed any snapshot.
    async fn expire(&self, health: &mut Health, occasion: Occasion) -> Result<bool, Error> {
        let listing = self.snapshots().await?;
        if listing.unreadable.is_some() && health.problem().is_none() {
            // No restore selects a snapshot by itself now, so the check must not wait.
            health.care_due_at = Timestamp::default();
        }
        let retention = Retention {
            slot: self.slot,
            settings: self.settings,
            lines: &self.repository.lines,
            is_full: occasion == Occasion::Full,
            now: self.system.now(),
        };
        let expired = retention.expired(&listing.snapshots);
        let pieces = listing.unused_pieces(&expired, retention.now);
        let drafts = listing.drafts.get(&self.slot).filter(|_| occasion == Occasion::Saved);
        let ids: Vec<String> = expired
            .into_iter()
            .map(|snapshot| snapshot.id.clone())
            .chain(pieces)
            .chain(listing.unused_marks)
            .chain(drafts.into_iter().flatten().cloned())
            .collect();
        health.is_append_only = match self.restic.forget(self.repository, &ids).await {
            Ok(()) => false,
            Err(Error::AppendOnly) => true,
            Err(error) => return Err(error),
        };
        Ok(!ids.is_empty() && !health.is_append_only)
    }

    /// The daily care of a repository without known damage.
    async fn maintain(&self, health: &mut Health) {
        let start = self.system.now();
        let outcome = self.check_and_prune(health, start).await;
        health.care_due_at = match &outcome {
            Ok(()) if health.damage.is_some() => start,
            Ok(()) => start.plus(DAY),
            Err(_) => self.system.now().plus(RETRY_PAUSE),
        };
        let is_busy = outcome == Err(Error::Locked) && start.since(health.checked_at) < LOCKED_MAX;
        if !is_busy {
            health.error = outcome.err().map(String::from);
        }
    }

    async fn check_and_prune(&self, health: &mut Health, now: Timestamp) -> Result<(), Error> {
        // A new repository has nothing to remove, and its first restore test reads all of its data.
        if !health.checked_at.is_set() && !health.is_suspect {
            health.checked_at = now;
            return Ok(());
        }
        // Unlike a check, this fails soon if the storage cannot be reached.
        self.restic.unlock(self.repository).await?;
        for extent in due_checks(health, now) {
            if let Some(damage) = self.restic.check(self.repository, extent).await? {
                tracing::error!(
                    repository = self.repository.name,
                    damage.description,
                    "found damage"
                );
                health.damage = Some(damage.description);
                return Ok(());
            }
        }
        health.checked_at = now;
        health.is_suspect = false;
        self.expire(health, Occasion::Schedule).await?;
        // There, pruning would only add data.
        if health.is_append_only {
            return Ok(());
        }
        match self.restic.prune(self.repository).await {
            Err(Error::Full(_)) => self.restic.prune_in_place(self.repository).await,
            outcome => outcome,
        }
    }

    async fn repair(&self, health: &mut Health, occasion: Occasion) -> Next {
        let outcome = match (occasion, health.is_salvaged) {
            _ if !self.is_caretaker => return Next::Wait,
            (Occasion::Saved, false) => return Next::Wait,
            (Occasion::Saved, true) => self.finish_repair(health).await.map(|()| Next::Wait),
            (_, false) => self.salvage(health).await,
            (_, true) => Ok(Next::Save),
        };
        // Each attempt downloads the whole repository.
        let pause = if outcome == Err(Error::Locked) { RETRY_PAUSE } else { DAY };
        health.care_due_at = self.system.now().plus(pause);
        health.is_salvaged = outcome == Ok(Next::Save);
        health.error = outcome.clone().err().map(String::from);
        outcome.unwrap_or(Next::Wait)
    }

    async fn salvage(&self, health: &mut Health) -> Result<Next, Error> {
        self.restic.unlock(self.repository).await?;
        // A user may have repaired it, or the storage may only have had a bad moment.
        let Some(damage) = self.restic.check(self.repository, Extent::All).await? else {
            self.clear(health);
            return Ok(Next::Wait);
        };
        // restic cannot remove a snapshot that it cannot read.
        if let Some(problem) = self.snapshots().await?.unreadable {
            return Err(Error::NewestUnreadable(problem));
        }
        // There, each attempt adds data. So it takes `Health::retry`, which clears the due time.
        if health.is_append_only && health.care_due_at.is_set() {
            return Err(Error::AppendOnly);
        }
        self.restic.salvage(self.repository, &damage).await.map(|()| Next::Save)
    }

    async fn finish_repair(&self, health: &mut Health) -> Result<(), Error> {
        let mut incomplete = 0;
        if self.restic.check(self.repository, Extent::Structure).await?.is_some() {
            let repaired = self.restic.repair_snapshots(self.repository).await;
            health.is_append_only = repaired == Err(Error::AppendOnly);
            incomplete = repaired?;
        }
        if let Some(damage) = self.restic.check(self.repository, Extent::All).await? {
            return Err(Error::Failed(damage.description));
        }
        tracing::info!(repository = self.repository.name, incomplete, "repaired the repository");
        self.clear(health);
        health.repaired_at = self.system.now();
        health.incomplete_snapshots = incomplete as u64;
        Ok(())
    }

    /// Records a successful check of all data.
    fn clear(&self, health: &mut Health) {
        health.damage = None;
        health.is_suspect = false;
        health.checked_at = self.system.now();
    }
}

/// Each day has its part of the data, so that no part is skipped if a check was missed.
fn due_checks(health: &Health, now: Timestamp) -> Vec<Extent> {
    let day = |time: Timestamp| Duration::from_nanos(time.0).as_secs() / DAY.as_secs();
    let last = day(health.checked_at);
    match day(now).checked_sub(last).filter(|_| !health.is_suspect) {
        Some(0) => vec![Extent::Structure],
        Some(days @ 1..=MISSED_DAYS_MAX) => {
            (1..=days).map(|later| Extent::Part((last + later) % CHECK_PARTS + 1)).collect()
        }
        Some(_) | None => vec![Extent::All],
    }
}

/// Reads the snapshot that a restore would take.
#[boxed::future]
pub async fn test_restore(
    restic: &Restic,
    order: &TestOrder,
    now: Timestamp,
) -> Result<(), TestFailure> {
    match read_newest(restic, order, now).await {
        // The test takes no lock, so a prune can have moved the data meanwhile.
        Err(failure) if failure.is_unreadable => read_newest(restic, order, now).await,
        outcome => outcome,
    }
}

async fn read_newest(
    restic: &Restic,
    order: &TestOrder,
    now: Timestamp,
) -> Result<(), TestFailure> {
    let not_found = |error: Error| TestFailure { error: error.to_string(), is_unreadable: false };
    let listing = restic.snapshots(&order.repository, now).await.map_err(not_found)?;
    let snapshot = select(&listing, order.subject.slot, "").map_err(not_found)?;
    if snapshot.counter.is_some_and(|counter| counter < order.counter) {
        return Err(not_found(Error::Outdated(snapshot.short_id().to_owned())));
    }
    let read = restic.read_back(&order.repository, &snapshot.id).await;
    read.map_err(|error| TestFailure {
        error: format!("snapshot {}: {error}", snapshot.short_id()),
        is_unreadable: true,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn checks(last_day: u64, today: u64) -> Vec<Extent> {
        let time = |day: u64| Timestamp::from_secs(day * DAY.as_secs());
        due_checks(&Health { checked_at: time(last_day), ..Health::default() }, time(today))
    }

    #[test]
    fn checks_read_all_data_within_a_month_also_if_days_are_missed() {
        for step in [1, 3] {
            let read: Vec<_> =
                (7..37).step_by(step).flat_map(|day| checks(day, day + step as u64)).collect();
            assert_eq!(read.len(), 30);
            assert!((1..=CHECK_PARTS).all(|part| read.contains(&Extent::Part(part))));
        }
        assert_eq!(
            [checks(7, 7), checks(7, 50), checks(50, 7)],
            [[Extent::Structure], [Extent::All], [Extent::All]]
        );
    }
}
