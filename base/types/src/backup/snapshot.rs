//! Snapshots in a repository, and which one a restore takes. Three tags order those of a slot:
//!
//! 1. The *line*. Each recovery of the swarm begins one. A swarm prefers its own line, and then those
//!    from which it descends. So the original never takes the snapshots of a drill.
//! 2. The *generation*, which rises with each task.
//! 3. The *counter*, which rises with each snapshot.
//!
//! Snapshots stored before lines and counters existed are placed among the others by time.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::{LogPosition, SavedPath};
use crate::Timestamp;

/// restic shows this many characters of an ID.
const SHORT_ID_LEN: usize = 8;

/// The time of the recovery with which a line has begun; zero for the first line of a swarm.
pub type Line = Timestamp;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub id: String,
    pub time: Timestamp,
    pub slot: u64,
    /// `None` if it was stored before lines existed.
    pub line: Option<Line>,
    /// Rises with each task of the slot: it is the Unix time at which the managers created that
    /// task. A node that is cut off continues to save its old task, and so cannot supersede the
    /// snapshots of the task that has replaced it.
    pub generation: u64,
    /// Exceeds that of all snapshots that the slot had before, in any line.
    pub counter: Option<u64>,
    /// The ID of the swarm that has made it.
    pub swarm: String,
    pub volumes: BTreeSet<String>,
    pub size_bytes: u64,
    /// The space that the volumes have occupied on their disk; 0 if it is unknown.
    pub disk_bytes: u64,
    /// Whether it lacks files, because restic could not read them, or because of a repair.
    pub is_incomplete: bool,
    /// Whether this swarm does not descend from its line. [`rank`] sets this.
    pub is_foreign: bool,
    /// The deployment that was the present one when the volumes were copied.
    pub release: Release,
    /// The absolute paths, sorted. `disk_bytes` includes them.
    pub paths: Vec<SavedPath>,
    /// The log from this position on has all that the database has written since.
    pub log: LogPosition,
    /// The time until which the repository has that log.
    pub log_until: Timestamp,
}

/// A deployment of the stack of a service, or of the service itself if it is in no stack. The
/// default stands for an unknown one, as in snapshots that were stored without it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Release {
    pub number: u64,
    /// It identifies the deployment, because the numbers begin again after a removal.
    pub created_at: Timestamp,
}

impl Release {
    #[must_use]
    pub fn is_known(self) -> bool {
        self.number > 0
    }
}

impl Snapshot {
    #[must_use]
    pub fn short_id(&self) -> &str {
        self.id.get(..SHORT_ID_LEN).unwrap_or(&self.id)
    }

    /// The index of its line in `lines`. Without a tag, that is the line in which its task began.
    pub(super) fn line_index(&self, lines: &[Line]) -> Option<usize> {
        match self.line {
            _ if lines.is_empty() => Some(0),
            Some(own) => lines.iter().position(|line| *line == own),
            None => lines
                .iter()
                .rposition(|line| line.since(Line::default()).as_secs() <= self.generation),
        }
    }
}

/// Sorts snapshots by slot, and then from the one that a restore prefers to the oldest. `lines` are
/// those of [`super::Repository::lines`].
pub fn rank(snapshots: &mut [Snapshot], lines: &[Line], now: Timestamp) {
    let mut counted = vec![];
    for snapshot in snapshots.iter_mut() {
        snapshot.is_foreign = snapshot.line_index(lines).is_none();
        counted.extend(snapshot.counter.map(|counter| (snapshot.slot, counter, snapshot.time)));
    }
    counted.sort_unstable();
    // A snapshot without a counter precedes the first one that is later, or all if it is misdated.
    let next_counter = |snapshot: &Snapshot| {
        let next = counted.iter().find(|(slot, _, time)| {
            *slot == snapshot.slot && (*time > snapshot.time || snapshot.time > now)
        });
        next.map_or(u64::MAX, |(_, counter, _)| *counter)
    };
    snapshots.sort_by_cached_key(|snapshot| {
        let counter = snapshot.counter.unwrap_or_else(|| next_counter(snapshot));
        let position = (counter, snapshot.counter.is_some(), snapshot.time);
        (snapshot.slot, Reverse((snapshot.line_index(lines), snapshot.generation, position)))
    });
}

/// The snapshot that a restore of a slot takes from a list in the order of [`rank`].
#[must_use]
pub fn newest(ranked: &[Snapshot], slot: u64) -> Option<&Snapshot> {
    ranked
        .iter()
        .find(|snapshot| snapshot.slot == slot && !snapshot.is_incomplete && !snapshot.is_foreign)
}

/// The last snapshot of another line that follows an inherited one. It can be from a drill, or from a
/// recovery that the restored managers do not know, so only a user can choose between the two.
#[must_use]
pub fn later_branch<'a>(
    ranked: &'a [Snapshot],
    selected: &Snapshot,
    lines: &[Line],
) -> Option<&'a Snapshot> {
    let is_inherited = selected.line_index(lines)? + 1 < lines.len();
    let others = ranked
        .iter()
        .filter(|other| other.slot == selected.slot && other.is_foreign && !other.is_incomplete);
    others
        .max_by_key(|other| other.counter)
        .filter(|other| is_inherited && other.counter > selected.counter)
}

/// The best snapshot of an earlier line that was still saved after the line of `selected` had begun.
/// Two swarms have then run at once, and `selected` may be that of a drill.
#[must_use]
pub fn rival<'a>(ranked: &'a [Snapshot], selected: &Snapshot) -> Option<&'a Snapshot> {
    let line = selected.line?;
    ranked.iter().find(|other| other.line.unwrap_or_default() < line && other.time > line)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Line, generation, counter and time. The counter 0 stands for a snapshot without a line.
    type Tags = [u64; 4];

    fn ranked(all: &[Tags], lines: &[u64]) -> Vec<Snapshot> {
        let to_snapshot = |(index, &[line, generation, counter, time]): (usize, &Tags)| Snapshot {
            id: index.to_string(),
            line: (counter > 0).then(|| Line::from_secs(line)),
            generation,
            counter: (counter > 0).then_some(counter),
            time: Timestamp::from_secs(time),
            ..Snapshot::default()
        };
        let mut snapshots: Vec<_> = all.iter().enumerate().map(to_snapshot).collect();
        let lines: Vec<_> = lines.iter().copied().map(Line::from_secs).collect();
        rank(&mut snapshots, &lines, Timestamp::from_secs(100));
        snapshots
    }

    #[test]
    fn restore_takes_the_last_snapshot_of_the_own_line() {
        // The first snapshot of each case must win.
        let cases: [(&str, &[u64], &[Tags]); 10] = [
            ("a clock was ahead", &[0], &[[0, 1, 2, 20], [0, 1, 1, 900]]),
            ("the clock is behind", &[0], &[[0, 1, 2, 5], [0, 1, 1, 20], [0, 1, 0, 10]]),
            ("the original after a drill", &[0], &[[0, 1, 1, 10], [50, 51, 2, 60]]),
            ("the drill itself", &[0, 50], &[[50, 51, 2, 60], [0, 70, 3, 80]]),
            ("a new line", &[0, 70], &[[0, 1, 2, 20], [0, 1, 1, 10], [50, 51, 3, 60]]),
            ("no swarm yet", &[], &[[0, 0, 3, 70], [50, 0, 2, 60]]),
            ("after an upgrade", &[0], &[[0, 1, 1, 20], [0, 1, 0, 10], [0, 1, 0, 900]]),
            ("after a downgrade", &[0], &[[0, 1, 0, 30], [0, 1, 1, 20]]),
            ("an old node in a new line", &[0, 50], &[[0, 70, 0, 80], [50, 51, 2, 60]]),
            ("only an earlier release", &[0], &[[0, 1, 0, 20], [0, 1, 0, 10]]),
        ];
        for (name, lines, all) in cases {
            assert_eq!(newest(&ranked(all, lines), 0).unwrap().id, "0", "{name}");
        }
    }

    #[test]
    fn node_that_is_cut_off_supersedes_nothing() {
        assert_eq!(newest(&ranked(&[[0, 1, 9, 90], [0, 2, 2, 20]], &[0]), 0).unwrap().id, "1");
    }

    #[test]
    fn incomplete_and_foreign_snapshots_are_never_the_default() {
        let mut snapshots = ranked(&[[0, 1, 1, 10], [50, 51, 2, 60]], &[0]);
        snapshots[0].is_incomplete = true;
        assert_eq!(newest(&snapshots, 0), None);
    }

    #[test]
    fn only_an_inherited_snapshot_is_in_doubt_because_of_another_line() {
        for (lines, counter, expected) in
            [(&[0][..], 1, false), (&[0, 70], 1, true), (&[0, 70], 3, false)]
        {
            let snapshots = ranked(&[[0, 1, counter, 10], [50, 51, 2, 60]], lines);
            let own: Vec<_> = lines.iter().copied().map(Line::from_secs).collect();
            assert_eq!(later_branch(&snapshots, &snapshots[0], &own).is_some(), expected);
        }
    }

    #[test]
    fn lines_are_only_rivals_if_they_overlap() {
        for (time, expected) in [(40, false), (55, true)] {
            let snapshots = ranked(&[[50, 0, 2, 60], [0, 0, 1, time]], &[]);
            assert_eq!(rival(&snapshots, &snapshots[0]).is_some(), expected);
        }
    }
}
