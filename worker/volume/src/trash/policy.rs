//! Decides which entries of the trash go before their time. All lists start with the oldest entry.

use std::collections::{BTreeMap, BTreeSet};

use types::volume_trash::{SavedCopy, TrashReason};

use super::Record;

/// The entries of each deployer's stack count separately, so that they displace no others.
const ENTRIES_MAX: usize = 500;
/// The number of saved copies of a volume that stay, in addition to those of first attempts.
const COPIES_MAX: usize = 3;

/// The entry that gives way first. The writes that a rollback has replaced exist nowhere else, and
/// their user did not want to lose them.
pub(super) fn first_to_go<'a>(records: impl IntoIterator<Item = &'a Record>) -> Option<&'a Record> {
    records.into_iter().min_by_key(|record| {
        let is_rolled_back = record.entry.reason == TrashReason::ReplacedByRollback;
        (is_rolled_back, is_rolled_back || !record.is_short_lived, record.entered)
    })
}

/// An entry that exceeds a limit.
pub(super) fn excess(records: &[Record]) -> Option<&Record> {
    let saved = records.iter().filter(|record| record.entry.saved.is_some());
    let volumes: BTreeSet<&str> = saved.map(|record| record.entry.volume.as_str()).collect();
    let mut copies =
        volumes.into_iter().flat_map(|volume| displaceable_copies(records, volume, COPIES_MAX));
    copies.next().or_else(|| {
        let mut groups = BTreeMap::<_, Vec<&Record>>::new();
        for record in records {
            let stack = record.entry.stack.as_ref().filter(|_| record.is_confined);
            groups.entry(stack).or_default().push(record);
        }
        let mut group = groups.into_values().find(|group| group.len() > ENTRIES_MAX)?;
        // The command that has made the newest entry tells its user how to restore it.
        group.pop();
        first_to_go(group)
    })
}

/// The saved copies of a volume, without the `spared_count` newest ones, and without those from
/// before the latest first attempts. A rollback can have left damaged data, so the first attempt
/// after it does not displace the one before it.
pub(super) fn displaceable_copies<'a>(
    records: &'a [Record],
    volume: &str,
    spared_count: usize,
) -> Vec<&'a Record> {
    let is_copy = |record: &&Record| record.entry.volume == volume && record.entry.saved.is_some();
    let mut copies: Vec<&Record> = records.iter().filter(is_copy).collect();
    let latest = |is_wanted: fn(&SavedCopy) -> bool| {
        copies.iter().copied().rfind(|copy| copy.entry.saved.as_ref().is_some_and(is_wanted))
    };
    let first = latest(|saved| !saved.is_retry && !saved.is_rollback).or(copies.first().copied());
    let after_rollback = latest(|saved| !saved.is_retry && saved.is_rollback);
    copies.truncate(copies.len().saturating_sub(spared_count));
    copies.retain(|copy| ![first, after_rollback].contains(&Some(*copy)));
    copies
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use types::volume_trash::TrashEntry;

    use super::*;

    fn record(number: usize, volume: &str) -> Record {
        let entry =
            TrashEntry { id: number.to_string(), volume: volume.into(), ..TrashEntry::default() };
        Record { entry, entered: Duration::from_secs(number as u64), ..Record::default() }
    }

    /// Adds a record as the store does.
    fn add(records: &mut Vec<Record>, new: Record) {
        records.push(new);
        while let Some(extra) = excess(records).cloned() {
            records.retain(|record| *record != extra);
        }
    }

    fn ids<'a>(records: impl IntoIterator<Item = &'a Record>) -> String {
        records.into_iter().map(|record| record.entry.id.as_str()).collect()
    }

    #[test]
    fn short_lived_volumes_go_first_and_rolled_back_writes_last() {
        use TrashReason::{Removed, ReplacedByRollback, Saved};
        let kinds = [
            (ReplacedByRollback, false),
            (Saved, false),
            (Removed, true),
            (ReplacedByRollback, true),
            (Removed, false),
            (Removed, true),
        ];
        let mut records = vec![];
        for (number, (reason, is_short_lived)) in kinds.into_iter().enumerate() {
            let mut new = Record { is_short_lived, ..record(number, "db") };
            new.entry.reason = reason;
            records.push(new);
        }
        let mut gone = vec![];
        while let Some(first) = first_to_go(&records).cloned() {
            records.retain(|record| *record != first);
            gone.push(first);
        }
        assert_eq!(ids(&gone), "251403");
    }

    #[test]
    fn retries_never_displace_the_copy_from_before_the_first_attempt() {
        // Each letter is a deployment: a first attempt, a retry, or an attempt after a rollback.
        for (attempts, kept, displaceable) in [
            ("fffff", "234", "23"),
            ("ffrrrrr", "1456", "45"),
            ("frbrrrr", "02456", "45"),
            ("fbrbrbr", "0456", "4"),
            ("rrrrr", "0234", "23"),
            ("frrrrf", "345", "34"),
            ("fr", "01", ""),
        ] {
            let mut records = vec![];
            for (number, letter) in attempts.chars().enumerate() {
                let is_retry = letter == 'r';
                let is_rollback = letter == 'b';
                let mut copy = record(number, "db");
                copy.entry.saved =
                    Some(SavedCopy { is_retry, is_rollback, ..SavedCopy::default() });
                add(&mut records, copy);
            }
            assert_eq!(ids(&records), kept, "{attempts}");
            assert_eq!(ids(displaceable_copies(&records, "db", 1)), displaceable, "{attempts}");
            assert!(displaceable_copies(&records, "other", 1).is_empty());
        }
    }

    #[test]
    fn entries_of_a_deployer_only_displace_its_own() {
        let mut records = vec![record(0, "db")];
        for number in 1..=ENTRIES_MAX + 2 {
            let mut new = Record { is_confined: true, ..record(number, "pr_db") };
            new.entry.stack = Some("pr".to_owned());
            // The newest entry stays, although it would give way first.
            new.is_short_lived = number == ENTRIES_MAX + 2;
            add(&mut records, new);
        }
        assert_eq!(records.len(), ENTRIES_MAX + 1);
        assert_eq!(ids(&records[..2]), "03");
    }
}
