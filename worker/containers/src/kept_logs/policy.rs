//! The names of kept logs, and the decision which of them go first.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use types::{ServiceId, TaskId, Timestamp};

/// The limit for all kept logs of a node.
pub(super) const BYTES_MAX: u64 = 1 << 30;
/// Each log counts with at least this size, so that [`BYTES_MAX`] also limits their number, to 4,096.
const COUNTED_BYTES_MIN: u64 = 256 << 10;
/// File systems round the times of files down by less than this many seconds.
const FILE_TIME_TOLERANCE_SECS: u64 = 2;
/// Later times do not fit into a [`Timestamp`].
const SECS_MAX: u64 = u64::MAX / 1_000_000_000;

/// The log of one task. Its text is the name of its directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{removed_at}.{kib}.{first_secs}.{last_secs}.{service}.{task}.{slot}")]
pub(super) struct Entry {
    /// In seconds on the clock of the kept logs.
    pub(super) removed_at: u32,
    pub(super) kib: u32,
    /// The times of its first and its last line, in seconds since the epoch.
    pub(super) first_secs: u64,
    pub(super) last_secs: u64,
    pub(super) service: ServiceId,
    pub(super) task: TaskId,
    pub(super) slot: u64,
}

impl Entry {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let mut parts = name.split('.');
        let entry = Self {
            removed_at: parts.next()?.parse().ok()?,
            kib: parts.next()?.parse().ok()?,
            first_secs: parts.next()?.parse().ok().filter(|secs| *secs <= SECS_MAX)?,
            last_secs: parts.next()?.parse().ok()?,
            service: parts.next()?.parse().ok()?,
            task: parts.next()?.parse().ok()?,
            slot: parts.next()?.parse().ok()?,
        };
        parts.next().is_none().then_some(entry)
    }

    /// Whether a reader of the lines since `time` need not open it.
    pub(super) fn ends_before(self, time: Timestamp) -> bool {
        // The clock can have been set back while the task ran.
        let latest_secs = self.first_secs.max(self.last_secs);
        latest_secs.saturating_add(FILE_TIME_TOLERANCE_SECS) < time.0 / 1_000_000_000
    }

    fn counted_bytes(self) -> u64 {
        (u64::from(self.kib) << 10).max(COUNTED_BYTES_MIN)
    }
}

/// Takes those logs out of `kept` that have expired at the time `clock`, or exceed the limit.
pub(super) fn take_surplus(
    kept: &mut Vec<Entry>,
    clock: u32,
    retention: Option<Duration>,
) -> Vec<Entry> {
    let has_expired = |entry: &mut Entry| {
        let age = Duration::from_secs(clock.saturating_sub(entry.removed_at).into());
        retention.is_some_and(|retention| age >= retention)
    };
    let mut surplus: Vec<_> = kept.extract_if(.., has_expired).collect();
    let mut bytes: u64 = kept.iter().map(|entry| entry.counted_bytes()).sum();
    for entry in in_order_of_removal(std::mem::take(kept)) {
        if bytes > BYTES_MAX {
            bytes -= entry.counted_bytes();
            surplus.push(entry);
        } else {
            kept.push(entry);
        }
    }
    surplus
}

/// Each log in the result is the oldest one of the service that occupies most at that point. So a
/// service that crashes all night displaces its own logs, and not those of others.
pub(super) fn in_order_of_removal(mut entries: Vec<Entry>) -> Vec<Entry> {
    entries.sort_by_key(|entry| Reverse((entry.removed_at, entry.last_secs, entry.task)));
    let mut bytes_of_services = BTreeMap::<ServiceId, u64>::new();
    let with_newer_bytes = entries.into_iter().map(|entry| {
        let bytes = bytes_of_services.entry(entry.service).or_default();
        *bytes += entry.counted_bytes();
        (*bytes, entry)
    });
    let mut ranked: Vec<_> = with_newer_bytes.collect();
    ranked.sort_by_key(|(bytes, entry)| (Reverse(*bytes), entry.removed_at));
    ranked.into_iter().map(|(_, entry)| entry).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(service: u128, removed_at: u32, mib: u32) -> Entry {
        Entry {
            removed_at,
            kib: mib << 10,
            first_secs: 100,
            last_secs: 200,
            service: ServiceId::from_number(service),
            task: TaskId::from_number(removed_at.into()),
            slot: 1,
        }
    }

    #[test]
    fn only_complete_names_are_entries() {
        let name = entry(1, 2, 3).to_string();
        assert_eq!(Entry::parse(&name), Some(entry(1, 2, 3)));
        let far_future = name.replace(".100.", ".99999999999999.");
        for damaged in ["", "clock", &name[2..], &format!("{name}.1"), &far_future] {
            assert_eq!(Entry::parse(damaged), None, "{damaged}");
        }
    }

    #[test]
    fn logs_go_when_they_expire_or_their_service_has_most() {
        let clock = 100;
        // Each log has its service, the time of its removal, and its size in MiB.
        for (case, logs, retention_secs, expected) in [
            ("young", vec![(1, 41, 1)], Some(60), vec![]),
            ("expired", vec![(1, 40, 1), (1, 41, 1)], Some(60), vec![40]),
            ("turned off", vec![(1, 100, 1)], Some(0), vec![100]),
            ("no setting yet", vec![(1, 0, 1)], None, vec![]),
            ("at the limit", vec![(1, 1, 512), (2, 2, 512)], None, vec![]),
            ("noisy", vec![(1, 1, 9), (2, 2, 400), (2, 3, 400), (2, 4, 400)], None, vec![2]),
            ("equal", vec![(1, 3, 400), (2, 2, 400), (3, 4, 400)], None, vec![2]),
        ] {
            let mut kept: Vec<_> =
                logs.iter().map(|&(service, at, mib)| entry(service, at, mib)).collect();
            let surplus = take_surplus(&mut kept, clock, retention_secs.map(Duration::from_secs));
            let times: Vec<_> = surplus.iter().map(|entry| entry.removed_at).collect();
            assert_eq!(times, expected, "{case}");
            assert_eq!(kept.len() + surplus.len(), logs.len(), "{case}");
        }
    }

    #[test]
    fn crash_loop_displaces_only_its_own_logs() {
        let mut kept: Vec<_> = (1..10_000).map(|at| entry(2, at, 0)).collect();
        kept.push(entry(1, 0, 10));
        take_surplus(&mut kept, 10_000, None);
        assert!(kept.len() <= 4096);
        assert!(kept.contains(&entry(1, 0, 10)) && kept.contains(&entry(2, 9999, 0)));
    }
}
