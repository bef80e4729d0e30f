//! The commands of restic that check, repair and shrink a repository.

use serde::Deserialize;
use types::Timestamp;
use types::backup::Repository;

use super::output::Patience;
use super::{Error, Restic};

/// A daily check reads one of this many parts of the data.
pub(crate) const CHECK_PARTS: u64 = 30;
/// The number of IDs in one command line.
const FORGOTTEN_MAX: usize = 1000;
/// restic keeps a copy of each pack that it repairs in its working directory, which is in memory.
const REPAIRED_PACKS_MAX: usize = 8;

/// The data that a check reads, beside the structure of all snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extent {
    Structure,
    /// From 1 to [`CHECK_PARTS`].
    Part(u64),
    All,
}

pub(crate) struct Damage {
    pub(crate) description: String,
    packs: Vec<String>,
}

/// The last line of `restic check --json`.
#[derive(Deserialize)]
struct CheckSummary {
    num_errors: u64,
    broken_packs: Option<Vec<String>>,
}

impl Restic {
    /// An error means that the check could not run.
    pub(crate) async fn check(
        &self,
        repository: &Repository,
        extent: Extent,
    ) -> Result<Option<Damage>, Error> {
        let line = match extent {
            Extent::Structure => "check --json".to_owned(),
            Extent::Part(part) => format!("check --json --read-data-subset={part}/{CHECK_PARTS}"),
            Extent::All => "check --json --read-data".to_owned(),
        };
        let output = self.output(repository, &line, None, Patience::Silent).await?;
        let summary = serde_json::from_str::<CheckSummary>(&output.last_line);
        match (output.checked(repository), summary) {
            (Ok(_), _) => Ok(None),
            (Err(Error::Failed(text)), Ok(summary)) if summary.num_errors > 0 => {
                let packs = summary.broken_packs.unwrap_or_default();
                let description = match &packs[..] {
                    [] => text,
                    [only] => format!("pack {only:.8} has wrong data"),
                    several => format!("{} packs have wrong data", several.len()),
                };
                Ok(Some(Damage { description, packs }))
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Removes missing and damaged data from the index, so that the next backup uploads it again.
    pub(crate) async fn salvage(
        &self,
        repository: &Repository,
        damage: &Damage,
    ) -> Result<(), Error> {
        // This comes first, because a new index would lack the intact data of a truncated pack.
        let mut repaired = Ok(());
        for packs in damage.packs.chunks(REPAIRED_PACKS_MAX) {
            let line = format!("repair packs {}", packs.join(" "));
            repaired = repaired.and(self.run(repository, &line, Patience::Long).await.map(drop));
        }
        self.run(repository, "repair index", Patience::Long).await.and(repaired)
    }

    /// Replaces each snapshot whose data is gone with an incomplete one. Returns their number.
    pub(crate) async fn repair_snapshots(&self, repository: &Repository) -> Result<usize, Error> {
        // With `--forget`, restic would not tag the new snapshots.
        self.run(repository, "repair snapshots", Patience::Silent).await?;
        let replaced = self.snapshots(repository, Timestamp::default()).await?.replaced;
        self.forget(repository, &replaced).await.map(|()| replaced.len())
    }

    /// Removes snapshots, but not their data.
    pub(crate) async fn forget(
        &self,
        repository: &Repository,
        ids: &[String],
    ) -> Result<(), Error> {
        for chunk in ids.chunks(FORGOTTEN_MAX) {
            let line = format!("forget {}", chunk.join(" "));
            let output = self.output(repository, &line, None, Patience::Long).await?;
            // If the storage refuses, restic 0.18 exits with 0, and 0.19 with 3 (restic#5233).
            if output.code != Some(3) {
                output.checked(repository)?;
            }
            let left = self.snapshots(repository, Timestamp::default()).await?.ids;
            if chunk.iter().all(|id| left.contains(id)) {
                return Err(Error::AppendOnly);
            }
        }
        Ok(())
    }

    /// Removes the data that no snapshot needs.
    pub(crate) async fn prune(&self, repository: &Repository) -> Result<(), Error> {
        self.run(repository, "prune", Patience::Long).await.map(drop)
    }

    /// Like [`Self::prune`], but only removes whole packs, which needs hardly any free space.
    pub(crate) async fn prune_in_place(&self, repository: &Repository) -> Result<(), Error> {
        self.run(repository, "prune --max-repack-size=0", Patience::Long).await.map(drop)
    }

    /// Downloads, decrypts and verifies all files of a snapshot, and writes nothing.
    pub(crate) async fn read_back(&self, repository: &Repository, id: &str) -> Result<(), Error> {
        let line = format!("dump {id} / --target=/dev/null --no-lock --no-cache");
        self.run(repository, &line, Patience::Silent).await.map(drop)
    }
}
