//! The *notable* requests: those that have failed or were slow, and which of them are kept.
//!
//! When there are too many, each hour, service and status gets an equal share of the room. Within
//! it, each minute and each path gets a turn before any has a second one. So a flood of failures
//! mostly displaces its own requests.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::{Duration, SystemTime};

use crate::LogEntry;

/// The time until the response from which a request is slow.
pub const SLOW: Duration = Duration::from_secs(1);

/// The number of requests that a process keeps for the daemon. It holds up to twice as many.
pub const UNFETCHED_MAX: usize = 256;

const MINUTE_US: u64 = 60_000_000;
pub(crate) const HOUR_US: u64 = 60 * MINUTE_US;

/// The present time, as in [`LogEntry::time_us`].
#[must_use]
#[expect(clippy::disallowed_methods, reason = "the proxy does not link the crate `types`")]
pub fn now_us() -> u64 {
    let since_epoch = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since_epoch.map_or(0, |time| time.as_micros() as u64)
}

/// Keeps at most `count` entries, and orders them by time.
pub fn thin(entries: &mut Vec<LogEntry>, count: usize) {
    entries.sort_by_key(|entry| entry.time_us);
    let mut ranked = Vec::from_iter(entries.iter().enumerate());
    take_turns(&mut ranked, |entry| (group(entry, HOUR_US), &entry.path));
    take_turns(&mut ranked, |entry| group(entry, MINUTE_US));
    take_turns(&mut ranked, |entry| group(entry, HOUR_US));
    let mut stays = vec![false; entries.len()];
    for (index, _) in ranked.into_iter().take(count) {
        stays[index] = true;
    }
    let mut verdicts = stays.into_iter();
    entries.retain(|_| verdicts.next() == Some(true));
}

fn group(entry: &LogEntry, period_us: u64) -> (u64, &str, u32) {
    (entry.time_us / period_us, &entry.service, entry.status)
}

/// Puts the first entries of all groups before their second ones, and so on. The sort is stable.
fn take_turns<'a, K: Eq + Hash>(
    ranked: &mut Vec<(usize, &'a LogEntry)>,
    group_of: impl Fn(&'a LogEntry) -> K,
) {
    let mut sizes = HashMap::<K, usize>::new();
    let with_turn = |(index, entry)| {
        let size = sizes.entry(group_of(entry)).or_default();
        *size += 1;
        (*size, (index, entry))
    };
    let mut turns: Vec<_> = ranked.drain(..).map(with_turn).collect();
    turns.sort_by_key(|(turn, _)| *turn);
    ranked.extend(turns.into_iter().map(|(_, numbered)| numbered));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_displaces_its_own_requests() {
        let entry = |second: u64, service: &str, status, path: &str| LogEntry {
            time_us: second * 1_000_000,
            service: service.to_owned(),
            status,
            path: path.to_owned(),
            ..LogEntry::default()
        };
        let rare = [
            entry(10, "web", 500, "/before"),
            entry(4000, "web", 500, "/among-repetitions"),
            entry(7300, "web", 504, "/other-status"),
            entry(7301, "api", 500, "/other-service"),
            entry(9000, "web", 500, "/after"),
        ];
        let repeated = (3600..7200).map(|second| entry(second, "web", 500, "/"));
        let scanned = (7200..7800).map(|second| entry(second, "web", 500, &format!("/{second}")));
        let mut arriving = Vec::from_iter(repeated.chain(scanned).chain(rare.clone()));
        arriving.sort_by_key(|entry| entry.time_us);
        let mut kept = vec![];
        for batch in arriving.chunks(50) {
            kept.extend_from_slice(batch);
            thin(&mut kept, 50);
        }
        assert_eq!(kept.len(), 50);
        assert!(kept.is_sorted_by_key(|entry| entry.time_us));
        assert!(rare.iter().all(|entry| kept.contains(entry)), "{kept:#?}");
    }
}
