//! *Drafts* are snapshots that may not show one moment. They only have the tag `draft=SLOT`, so no
//! release restores them, and neither does `restic restore latest --tag slot=SLOT`.

use types::Timestamp;
use types::backup::{Repository, Snapshot};

use super::listing::tags_of;
use super::output::Patience;
use super::{Error, Restic};

pub(super) const DRAFT_TAG: &str = "draft";

/// The conditions under which restic reads the files of a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Nothing writes to them.
    Still,
    /// They are in use, so a file that disappears is no error.
    Changing,
    /// The same two, for a draft.
    Draft,
    ChangingDraft,
    /// Nothing writes to them, and they are a piece of a log.
    Piece,
}

impl Reading {
    pub(super) fn is_changing(self) -> bool {
        matches!(self, Self::Changing | Self::ChangingDraft)
    }

    /// The value for restic's option `--tag`.
    pub(super) fn tags(self, snapshot: &Snapshot) -> String {
        match self {
            Self::Still | Self::Changing => tags_of(snapshot),
            Self::Draft | Self::ChangingDraft => format!("{DRAFT_TAG}={}", snapshot.slot),
            Self::Piece => {
                format!("{},until={}", super::pieces::tags_of(snapshot.log), snapshot.log_until.0)
            }
        }
    }
}

impl Restic {
    /// Turns a draft into a snapshot with these tags, and returns its new ID.
    pub(crate) async fn adopt_draft(
        &self,
        repository: &Repository,
        id: &str,
        tags: &Snapshot,
    ) -> Result<String, Error> {
        // This needs the exclusive lock, and so waits for the backups of the other slots.
        self.unlock(repository).await?;
        let line = format!("tag --retry-lock=1h --set {} {id}", tags_of(tags));
        let output = self.run(repository, &line, Patience::Silent).await?;
        // restic also exits with 0 if it has failed to change the snapshot.
        let key = |snapshot: &Snapshot| {
            (snapshot.slot, snapshot.line, snapshot.generation, snapshot.counter)
        };
        let listed = self.snapshots(repository, tags.time).await?.snapshots;
        let adopted = listed.into_iter().find(|snapshot| key(snapshot) == key(tags));
        adopted
            .map(|snapshot| snapshot.id)
            .ok_or_else(|| output.failure("restic has not tagged the snapshot", repository))
    }

    pub(crate) async fn forget_drafts(
        &self,
        repository: &Repository,
        slot: u64,
    ) -> Result<(), Error> {
        let mut drafts = self.snapshots(repository, Timestamp::default()).await?.drafts;
        self.forget(repository, &drafts.remove(&slot).unwrap_or_default()).await
    }
}
