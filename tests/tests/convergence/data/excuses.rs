//! The reasons for which the ledger gives rows up or skips a check. A product that only warned of
//! everything would pass the rule, so the test counts how many sequences need none of them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Excuse {
    /// The user has run `node abandon`.
    Abandoned,
    /// The user has removed the node of a volume that no service mounts.
    RemovedNode,
    /// A restore or a failover has returned to a snapshot.
    Snapshot,
    /// Restored managers cannot recognize the valid copy.
    RestoredManagers,
    /// The user has accepted that the database may not get the valid copy.
    AcceptedSplit,
    /// The user has accepted that the database leaves the copy of a further replica.
    AcceptedSpareCopy,
    /// A task has run on a copy of its own, which the user has accepted.
    OwnCopy,
    /// Two tasks have written to one copy, which the user has accepted.
    AcceptedSecondWriter,
    /// A task that the restored managers lack has written beside another one.
    ForgottenTask,
    /// A migration has destroyed a row that its deployment could not save.
    Unsaved,
    /// A disk was lost with a row in its trash.
    LostTrash,
    /// In the end, a service waits for a decision of the user.
    Undecided,
}

#[derive(Default)]
pub(super) struct Tally {
    sequences: u64,
    /// The sequences without any excuse.
    checked: u64,
    /// The number of sequences that have needed each excuse.
    excused: BTreeMap<Excuse, u64>,
}

impl Tally {
    pub(super) fn add(&mut self, excuses: &BTreeSet<Excuse>) {
        self.sequences += 1;
        self.checked += u64::from(excuses.is_empty());
        for excuse in excuses {
            *self.excused.entry(*excuse).or_default() += 1;
        }
    }

    pub(super) fn checked_percent(&self) -> u64 {
        100 * self.checked / self.sequences.max(1)
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { sequences, checked, excused } = self;
        let percent = self.checked_percent();
        write!(f, "{checked} of {sequences} sequences ({percent} %) need no excuse")?;
        excused.iter().try_for_each(|(excuse, count)| write!(f, "\n{count:5} {excuse:?}"))
    }
}
