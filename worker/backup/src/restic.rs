//! The commands of restic that save and restore volumes. Each runs in a container of its own.
//!
//! A snapshot has one directory `/volumes/NAME` for each volume, and the tags `slot=1`,
//! `generation=1767225600` and `swarm=ID`. Plain restic thus reads it without this program.

mod container;
mod output;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

pub use container::Options;
use container::{Access, Call, Containers};
use output::Patience;
use serde::Deserialize;
use types::Timestamp;
use types::backup::{Repository, Snapshot};

const VOLUMES_DIR: &str = "/volumes";
/// A daily check reads one of this many parts of the data.
const CHECK_PARTS: u64 = 30;
/// The number of IDs in one command line.
const FORGOTTEN_MAX: usize = 1000;
const DAY: Duration = Duration::from_hours(24);

/// The directories on this machine, by the names of their volumes.
pub type Directories = BTreeMap<String, PathBuf>;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the repository {0} does not exist")]
    Missing(String),
    #[error("the repository is locked: a lock of a lost node expires after 30 minutes")]
    Locked,
    #[error("the key does not open the repository {0}")]
    WrongKey(String),
    #[error("the repository has no snapshot of it")]
    NoSnapshot,
    #[error("the repository has no snapshot {0}")]
    UnknownSnapshot(String),
    #[error("several snapshots start with {0}")]
    AmbiguousSnapshot(String),
    #[error("the newest snapshot may be damaged, so name one with --snapshot: {0}")]
    NewestUnreadable(String),
    /// restic or its container has failed for another reason.
    #[error("{0}")]
    Failed(String),
}

impl From<Error> for String {
    fn from(error: Error) -> Self {
        error.to_string()
    }
}

/// The snapshots of a repository.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    pub snapshots: Vec<Snapshot>,
    /// restic's message about a snapshot that it cannot read.
    pub unreadable: Option<String>,
}

/// Clones share all state.
#[derive(Clone)]
pub struct Restic {
    containers: Arc<Containers>,
}

impl Restic {
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { containers: Arc::new(Containers::new(options)) }
    }

    /// Removes the containers that an earlier daemon or a canceled command has left.
    pub(crate) async fn remove_leftovers(&self) -> Result<(), Error> {
        self.containers.remove_leftovers().await
    }

    /// Downloads an image, and returns its name with the digest. An image that is only on this
    /// node keeps its name.
    pub async fn pin_image(&self, name: &str) -> Result<String, Error> {
        self.containers.pin_image(name).await
    }

    /// Runs a command that only needs the repository, and returns its output.
    async fn run(
        &self,
        repository: &Repository,
        line: &str,
        patience: Patience,
    ) -> Result<output::Output, Error> {
        let args = line.split(' ').map(str::to_owned).collect();
        let call = Call { args, volumes: None, patience };
        self.containers.run(repository, call, &mut |_bytes| {}).await?.checked(repository)
    }

    /// Removes the locks of processes that have ended. This also finds a missing repository.
    pub async fn unlock(&self, repository: &Repository) -> Result<(), Error> {
        self.run(repository, "unlock", Patience::Short).await.map(drop)
    }

    pub async fn create(&self, repository: &Repository) -> Result<(), Error> {
        self.run(repository, "init", Patience::Short).await.map(drop)
    }

    pub async fn snapshots(&self, repository: &Repository) -> Result<Listing, Error> {
        let output = self.run(repository, "snapshots --json --no-lock", Patience::Short).await?;
        let listed: Vec<ListedSnapshot> =
            serde_json::from_str(&output.last_line).map_err(|error| {
                Error::Failed(format!("failed to read restic's list of snapshots: {error}"))
            })?;
        let unreadable = output.errors.into_iter().find(|line| line.starts_with("Ignoring"));
        Ok(Listing {
            snapshots: listed.into_iter().filter_map(ListedSnapshot::parse).collect(),
            unreadable,
        })
    }

    /// Saves directories, and returns the ID of the snapshot. `host` is a name such as `db.1`, and
    /// `tags` has the slot, the generation and the swarm.
    pub async fn save(
        &self,
        repository: &Repository,
        host: &str,
        tags: &Snapshot,
        directories: &Directories,
    ) -> Result<String, Error> {
        let Snapshot { slot, generation, swarm, .. } = tags;
        let line = format!(
            "backup --json --no-scan --retry-lock 10m --host {host} --tag slot={slot},generation={generation},swarm={swarm}"
        );
        let paths = directories.keys().map(|name| format!("{VOLUMES_DIR}/{name}"));
        let args = line.split(' ').map(str::to_owned).chain(paths).collect();
        let call =
            Call { args, volumes: Some((Access::Read, directories)), patience: Patience::Long };
        let output = self.containers.run(repository, call, &mut |_bytes| {}).await?;
        let summary =
            serde_json::from_str::<serde_json::Value>(&output.last_line).unwrap_or_default();
        let id = summary["snapshot_id"].as_str().map(str::to_owned);
        match (output.checked(repository), id) {
            (Ok(_), Some(id)) => Ok(id),
            (Ok(_), None) => Err(Error::Failed("restic has not reported a snapshot".to_owned())),
            (Err(error), incomplete) => {
                // restic keeps a snapshot that lacks unreadable files. No restore may select it.
                if let Err(error) = self.forget(repository, incomplete.as_slice()).await {
                    tracing::error!(?incomplete, %error, "failed to remove an incomplete snapshot");
                }
                Err(error)
            }
        }
    }

    /// Fills empty directories from a snapshot, and verifies them. `on_progress` receives the number
    /// of restored bytes.
    pub async fn restore(
        &self,
        repository: &Repository,
        snapshot_id: &str,
        directories: &Directories,
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), Error> {
        let target = container::RESTORE_DIR;
        let line =
            format!("restore {snapshot_id} --json --sparse --verify --no-lock --target {target}");
        let included = directories.keys().map(|name| format!("--include={VOLUMES_DIR}/{name}"));
        let args = line.split(' ').map(str::to_owned).chain(included).collect();
        let call =
            Call { args, volumes: Some((Access::Write, directories)), patience: Patience::Long };
        self.containers.run(repository, call, on_progress).await?.checked(repository).map(drop)
    }

    async fn forget(&self, repository: &Repository, ids: &[String]) -> Result<(), Error> {
        for chunk in ids.chunks(FORGOTTEN_MAX) {
            self.run(repository, &format!("forget {}", chunk.join(" ")), Patience::Long).await?;
        }
        Ok(())
    }

    /// Removes the expired snapshots of a slot. A locked repository keeps them until the next call.
    pub async fn expire(
        &self,
        repository: &Repository,
        slot: u64,
        keep: Duration,
    ) -> Result<(), Error> {
        let listing = self.snapshots(repository).await?;
        let expired = types::backup::expired(&listing.snapshots, slot, keep);
        let ids: Vec<String> = expired.into_iter().map(|snapshot| snapshot.id.clone()).collect();
        match self.forget(repository, &ids).await {
            Ok(()) | Err(Error::Locked) => {
                listing.unreadable.map_or(Ok(()), |text| Err(Error::Failed(text)))
            }
            Err(error) => Err(error),
        }
    }

    /// Once a day, removes unused data and checks a part of the rest. `pruned_at` is the time at
    /// which that last succeeded.
    pub async fn prune_if_due(
        &self,
        repository: &Repository,
        pruned_at: &mut Timestamp,
        now: Timestamp,
    ) -> Result<(), Error> {
        // A new repository has nothing to remove, so its first day only begins now.
        if pruned_at.is_set() {
            let Some(part) = part_to_check(*pruned_at, now) else { return Ok(()) };
            for line in
                ["prune".to_owned(), format!("check --read-data-subset={part}/{CHECK_PARTS}")]
            {
                match self.run(repository, &line, Patience::Long).await {
                    // Another slot is saving. That only counts as an error if it never ends.
                    Err(Error::Locked) if now.since(*pruned_at) < 3 * DAY => return Ok(()),
                    result => drop(result?),
                }
            }
        }
        *pruned_at = now;
        Ok(())
    }
}

/// The part of the data that today's check reads, from 1; `None` within a day of the last check.
fn part_to_check(pruned_at: Timestamp, now: Timestamp) -> Option<u64> {
    let day = now.since(Timestamp::default()).as_secs() / DAY.as_secs();
    (now.since(pruned_at) >= DAY).then_some(day % CHECK_PARTS + 1)
}

/// The snapshot whose ID starts with `prefix`, or without one the newest of the slot.
pub fn select<'a>(listing: &'a Listing, slot: u64, prefix: &str) -> Result<&'a Snapshot, Error> {
    if prefix.is_empty() {
        if let Some(problem) = &listing.unreadable {
            return Err(Error::NewestUnreadable(problem.clone()));
        }
        let newest = types::backup::newest(&listing.snapshots, slot);
        return newest.ok_or(Error::NoSnapshot);
    }
    let mut matching = listing.snapshots.iter().filter(|snapshot| snapshot.id.starts_with(prefix));
    match (matching.next(), matching.next()) {
        (Some(only), None) => Ok(only),
        (Some(_), Some(_)) => Err(Error::AmbiguousSnapshot(prefix.to_owned())),
        (None, _) => Err(Error::UnknownSnapshot(prefix.to_owned())),
    }
}

/// An entry of `restic snapshots --json`.
#[derive(Deserialize)]
struct ListedSnapshot {
    id: String,
    time: Timestamp,
    paths: Vec<String>,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    summary: serde_json::Value,
}

impl ListedSnapshot {
    /// `None` for a snapshot that a user has added. It is neither restored nor removed.
    fn parse(self) -> Option<Snapshot> {
        let tag =
            |name: &str| self.tags.iter().find_map(|tag| tag.strip_prefix(name)?.strip_prefix('='));
        let names =
            self.paths.iter().filter_map(|path| path.strip_prefix(VOLUMES_DIR)?.strip_prefix('/'));
        Some(Snapshot {
            time: self.time,
            slot: tag("slot")?.parse().ok()?,
            generation: tag("generation")?.parse().ok()?,
            swarm: tag("swarm")?.to_owned(),
            volumes: names.map(str::to_owned).collect(),
            size_bytes: self.summary["total_bytes_processed"].as_u64().unwrap_or(0),
            id: self.id,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn daily_checks_read_all_data_within_a_month() {
        let day = |number: u64| Timestamp::from_secs(number * DAY.as_secs());
        assert_eq!(part_to_check(day(7), day(7).plus(DAY / 2)), None);
        let parts: BTreeSet<u64> =
            (7..37).filter_map(|number| part_to_check(day(number), day(number + 1))).collect();
        assert_eq!(parts, (1..=CHECK_PARTS).collect());
    }
}
