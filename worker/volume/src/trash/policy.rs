//! Decides which entries of the trash go before their time. All lists start with the oldest entry.

use std::collections::{BTreeMap, BTreeSet};

use types::volume_trash::TrashReason;

use super::Record;

/// The entries of each deployer's stack count separately, so that they displace no others.
const ENTRIES_MAX: usize = 500;

/// The cost of losing an entry, the lowest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Worth {
    /// A later copy of the same volume exists.
    OlderCopy,
    /// The volume was probably from a test, a one-off command or a crash loop.
    ShortLived,
    /// The way back from the latest release, or from its first attempt.
    LatestCopy,
    /// The data of a removed or replaced volume exists nowhere else.
    OnlyCopy,
    /// The same, and its user did not want to lose these writes.
    RolledBack,
}

/// The entries in the order in which they give way.
pub(super) fn ranked(records: &[Record]) -> Vec<(Worth, &Record)> {
    let mut with_copy = BTreeSet::new();
    let mut with_first_attempt = BTreeSet::new();
    let mut ranked = vec![];
    for record in records.iter().rev() {
        let volume = &record.entry.volume;
        let worth = match &record.entry.saved {
            Some(saved) => {
                let is_latest = with_copy.insert(volume);
                let is_first_attempt = !saved.is_retry && with_first_attempt.insert(volume);
                if is_latest || is_first_attempt { Worth::LatestCopy } else { Worth::OlderCopy }
            }
            None if record.entry.reason == TrashReason::ReplacedByRollback => Worth::RolledBack,
            None if record.is_short_lived && record.is_unwanted() => Worth::ShortLived,
            None => Worth::OnlyCopy,
        };
        ranked.push((worth, record));
    }
    ranked.sort_by_key(|(worth, record)| {
        // The copy of a retry can have damaged data.
        let is_intact = record.entry.saved.as_ref().is_none_or(|saved| !saved.is_retry);
        (*worth, is_intact, *worth == Worth::RolledBack || !record.is_short_lived, record.entered)
    });
    ranked
}

/// An entry that exceeds the limit of their number.
pub(super) fn excess(records: &[Record]) -> Option<&Record> {
    let group_of = |record: &Record| record.entry.stack.clone().filter(|_| record.is_confined);
    let mut groups = BTreeMap::<_, Vec<&Record>>::new();
    for record in records {
        groups.entry(group_of(record)).or_default().push(record);
    }
    let (stack, group) = groups.into_iter().find(|(_, group)| group.len() > ENTRIES_MAX)?;
    // The command that has made the newest entry tells its user how to restore it.
    let mut candidates = ranked(records).into_iter().map(|(_, record)| record);
    candidates.find(|record| group_of(record) == stack && Some(record) != group.last())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use types::volume_trash::{SavedCopy, TrashEntry};

    use super::*;

    fn record(number: usize, volume: &str) -> Record {
        let entry =
            TrashEntry { id: number.to_string(), volume: volume.into(), ..TrashEntry::default() };
        Record { entry, entered: Duration::from_secs(number as u64), ..Record::default() }
    }

    #[test]
    fn cheapest_loss_comes_first() {
        // The letters are copies before a first attempt and before a retry, a removed volume, a
        // young one that was removed or pruned, and the data that a rollback has replaced.
        for (kinds, expected) in
            [("fff", "01 2"), ("dfff", "12 30"), ("ffrrr", "230 41"), ("bfdyp", "4 1320")]
        {
            let records = Vec::from_iter(kinds.chars().enumerate().map(|(number, kind)| {
                let mut new = record(number, "db");
                new.entry.saved = matches!(kind, 'f' | 'r')
                    .then(|| SavedCopy { is_retry: kind == 'r', ..SavedCopy::default() });
                new.is_short_lived = matches!(kind, 'y' | 'p');
                new.is_pruned = kind == 'p';
                if kind == 'b' {
                    new.entry.reason = TrashReason::ReplacedByRollback;
                }
                new
            }));
            let ids = |is_cheap: bool| -> String {
                let all = ranked(&records).into_iter();
                let own = all.filter(|(worth, _)| (*worth < Worth::LatestCopy) == is_cheap);
                own.map(|(_, record)| record.entry.id.as_str()).collect()
            };
            assert_eq!(format!("{} {}", ids(true), ids(false)), expected, "{kinds}");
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
            records.push(new);
            while let Some(extra) = excess(&records).cloned() {
                records.retain(|record| *record != extra);
            }
        }
        assert_eq!(records.len(), ENTRIES_MAX + 1);
        assert_eq!([&records[0].entry.id, &records[1].entry.id], ["0", "3"]);
    }
}
