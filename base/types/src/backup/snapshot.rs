//! Snapshots in a repository: which one is restored, and which ones are removed.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::Timestamp;

const KEPT_LAST: usize = 7;
const DAY: Duration = Duration::from_hours(24);
/// restic shows this many characters of an ID.
const SHORT_ID_LEN: usize = 8;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub id: String,
    pub time: Timestamp,
    pub slot: u64,
    /// Rises with each task of the slot: it is the Unix time at which the managers created that
    /// task. A node that is cut off continues to save its old task, and so cannot supersede the
    /// snapshots of the task that has replaced it.
    pub generation: u64,
    /// The ID of the swarm that has made it.
    pub swarm: String,
    pub volumes: BTreeSet<String>,
    pub size_bytes: u64,
}

impl Snapshot {
    #[must_use]
    pub fn short_id(&self) -> &str {
        self.id.get(..SHORT_ID_LEN).unwrap_or(&self.id)
    }
}

/// The latest snapshot of the highest generation of a slot.
#[must_use]
pub fn newest(snapshots: &[Snapshot], slot: u64) -> Option<&Snapshot> {
    let of_slot = snapshots.iter().filter(|snapshot| snapshot.slot == slot);
    of_slot.max_by_key(|snapshot| (snapshot.generation, snapshot.time))
}

/// The snapshots of a slot that need not be kept. The last seven stay, all of the last 24 hours, and
/// for the time `keep` the last one of each day and generation. Ages count from the [`newest`]
/// snapshot, so that nothing expires while backups fail.
#[must_use]
pub fn expired(snapshots: &[Snapshot], slot: u64, keep: Duration) -> Vec<&Snapshot> {
    let mut sorted: Vec<_> = snapshots.iter().filter(|snapshot| snapshot.slot == slot).collect();
    sorted.sort_by_key(|snapshot| std::cmp::Reverse((snapshot.generation, snapshot.time)));
    let now = sorted.first().map(|snapshot| snapshot.time).unwrap_or_default();
    let mut seen = BTreeSet::new();
    let mut position = 0;
    sorted.retain(|snapshot| {
        position += 1;
        let day = Duration::from_nanos(snapshot.time.0).as_secs() / DAY.as_secs();
        let is_last_of_day = seen.insert((snapshot.generation, day));
        let age = now.since(snapshot.time);
        !(position <= KEPT_LAST || age <= DAY || (is_last_of_day && age <= keep))
    });
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(hour: u64, generation: u64) -> Snapshot {
        let time = Timestamp::from_secs(hour * 3600);
        Snapshot { id: hour.to_string(), time, slot: 1, generation, ..Snapshot::default() }
    }

    fn kept_hours(snapshots: &[Snapshot], keep_days: u32) -> Vec<u64> {
        let removed = expired(snapshots, 1, DAY * keep_days);
        let kept = snapshots.iter().filter(|snapshot| !removed.contains(snapshot));
        kept.map(|snapshot| snapshot.id.parse().unwrap()).collect()
    }

    #[test]
    fn old_snapshots_are_thinned_out() {
        // A new task has begun in the hour 61.
        let hourly: Vec<_> = (0..=120).map(|hour| at(hour, u64::from(hour > 60))).collect();
        let last_day: Vec<u64> = (96..=120).collect();
        assert_eq!(kept_hours(&hourly, 4), [&[47, 60, 71, 95], &last_day[..]].concat());
        assert_eq!(kept_hours(&hourly, 0), last_day);
        let rare: Vec<_> = (1..=8).map(|number| at(number * 1000, 0)).collect();
        assert_eq!(kept_hours(&rare, 1), [2000, 3000, 4000, 5000, 6000, 7000, 8000]);
        assert!(expired(&hourly, 2, DAY).is_empty());
    }

    #[test]
    fn node_that_is_cut_off_supersedes_nothing() {
        let mut snapshots: Vec<_> = (0..2000).map(|hour| at(hour, 1)).collect();
        snapshots.push(at(10, 2));
        assert_eq!(newest(&snapshots, 1), Some(&at(10, 2)));
        assert!(!expired(&snapshots, 1, DAY).contains(&&at(10, 2)));
    }
}
