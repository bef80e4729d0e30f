//! Selects the snapshots that need not be kept.
//!
//! The last seven complete ones stay, all of the last 24 hours, and for the time `keep` the last one
//! of each day and generation. Ages count back from the newest snapshot, and a long gap between two
//! snapshots counts as one interval. So neither an outage nor a clock that jumps ahead by a year
//! makes the earlier snapshots old.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use super::{BackupSettings, DAY, Line, Snapshot, newest};
use crate::Timestamp;

const KEPT_LAST: usize = 7;
/// The time for which an earlier line stays as it is, after a recovery and after its last snapshot.
const LINE_GRACE: Duration = Duration::from_hours(7 * 24);

#[derive(Clone, Copy, Debug)]
pub struct Retention<'a> {
    pub slot: u64,
    pub settings: BackupSettings,
    /// See [`super::Repository::lines`].
    pub lines: &'a [Line],
    /// In a full repository, gaps count with their whole length, and earlier lines get no grace.
    pub is_full: bool,
    pub now: Timestamp,
}

impl Retention<'_> {
    /// `ranked` has the order of [`super::rank`].
    #[must_use]
    pub fn expired<'s>(&self, ranked: &'s [Snapshot]) -> Vec<&'s Snapshot> {
        let Some(newest) = newest(ranked, self.slot) else { return vec![] };
        let mut later = newest.time.min(self.now);
        let mut candidates = self.candidates(ranked);
        let complete = candidates.iter().copied().filter(|snapshot| !snapshot.is_incomplete);
        let last: Vec<&String> = complete.take(KEPT_LAST).map(|snapshot| &snapshot.id).collect();
        // A snapshot from the future has no age, and gives none to the others.
        candidates.retain(|snapshot| snapshot.time <= later);
        candidates.sort_by_key(|snapshot| Reverse(snapshot.time));
        let mut age = Duration::ZERO;
        let mut seen = BTreeSet::new();
        candidates.retain(|snapshot| {
            age += self.counted(later.since(snapshot.time));
            later = snapshot.time;
            let day = Duration::from_nanos(snapshot.time.0).as_secs() / DAY.as_secs();
            let is_last_of_day = seen.insert((snapshot.generation, snapshot.is_incomplete, day));
            !(last.contains(&&snapshot.id)
                || age <= DAY
                || (is_last_of_day && age <= self.settings.keep))
        });
        candidates
    }

    /// The snapshots that this swarm may remove. An earlier line can be that of a swarm that still
    /// runs, or have the data that a user looks for after a recovery.
    fn candidates<'s>(&self, ranked: &'s [Snapshot]) -> Vec<&'s Snapshot> {
        let all =
            ranked.iter().filter(|snapshot| snapshot.slot == self.slot && !snapshot.is_foreign);
        let own_index = self.lines.len().saturating_sub(1);
        let is_own = |snapshot: &Snapshot| snapshot.line_index(self.lines) == Some(own_index);
        let earlier =
            all.clone().filter(|snapshot| !is_own(snapshot)).map(|snapshot| snapshot.time);
        let mut times = earlier.chain(self.lines.last().copied());
        let is_recent =
            |time: Timestamp| self.now.since(time).max(time.since(self.now)) < LINE_GRACE;
        let has_grace = !self.is_full && times.any(is_recent);
        all.filter(|snapshot| !has_grace || is_own(snapshot)).collect()
    }

    fn counted(&self, gap: Duration) -> Duration {
        let every = self.settings.every;
        if self.is_full || gap <= every.max(DAY).saturating_mul(2) { gap } else { every }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::rank;

    const FIRST_LINE: &[Line] = &[Timestamp(0)];

    fn time(hour: u64) -> Timestamp {
        Timestamp::from_secs(hour * 3600)
    }

    /// Snapshots that were made in this order. A new task has begun in the hour 61.
    fn made_at(hours: impl IntoIterator<Item = u64>) -> Vec<Snapshot> {
        let to_snapshot = |(hour, counter): (u64, u64)| Snapshot {
            id: hour.to_string(),
            time: time(hour),
            line: Some(Line::default()),
            generation: u64::from(hour > 60),
            counter: Some(counter),
            ..Snapshot::default()
        };
        hours.into_iter().zip(1..).map(to_snapshot).collect()
    }

    fn retention(keep_days: u32, hour: u64) -> Retention<'static> {
        let settings = BackupSettings { keep: DAY * keep_days, ..BackupSettings::HOURLY };
        Retention { slot: 0, settings, lines: FIRST_LINE, is_full: false, now: time(hour) }
    }

    fn kept_hours(snapshots: &[Snapshot], retention: Retention<'_>) -> Vec<u64> {
        let mut ranked = snapshots.to_vec();
        rank(&mut ranked, retention.lines, retention.now);
        let removed = retention.expired(&ranked);
        let kept =
            snapshots.iter().filter(|snapshot| removed.iter().all(|other| other.id != snapshot.id));
        kept.map(|snapshot| snapshot.id.parse().unwrap()).collect()
    }

    #[test]
    fn old_snapshots_are_thinned_out() {
        let hourly = made_at(0..=120);
        let last_day: Vec<u64> = (96..=120).collect();
        assert_eq!(
            kept_hours(&hourly, retention(4, 120)),
            [&[47, 60, 71, 95], &last_day[..]].concat()
        );
        assert_eq!(kept_hours(&hourly, retention(0, 9000)), last_day);
        assert_eq!(kept_hours(&hourly, Retention { slot: 2, ..retention(0, 120) }).len(), 121);
        let mut rarely = retention(1, 8000);
        rarely.settings.every = Duration::from_hours(1000);
        let rare = made_at((1..=8).map(|number| number * 1000));
        assert_eq!(kept_hours(&rare, rarely), [2000, 3000, 4000, 5000, 6000, 7000, 8000]);
    }

    #[test]
    fn node_that_is_cut_off_expires_no_snapshot_of_its_successor() {
        let mut snapshots = made_at(0..2000);
        snapshots[10].generation = 2;
        assert!(kept_hours(&snapshots, retention(1, 2000)).contains(&10));
    }

    #[test]
    fn wrong_clock_or_outage_expires_nothing() {
        let daily = || (1..=20).map(|day| day * 24);
        let ahead = made_at(daily().chain(9000..9010));
        assert_eq!(kept_hours(&ahead, retention(30, 9010)).len(), 30);
        let corrected = made_at(daily().chain([9000, 490]));
        assert_eq!(kept_hours(&corrected, retention(30, 490)).len(), 22);
        assert_eq!(
            kept_hours(&ahead, Retention { is_full: true, ..retention(30, 9010) }).len(),
            10
        );
    }

    #[test]
    fn earlier_line_stays_for_a_week_and_a_foreign_one_forever() {
        let mut snapshots = made_at((0..50).chain(100..150));
        snapshots[50..].iter_mut().for_each(|snapshot| snapshot.line = Some(time(100)));
        let lines = &[time(0), time(100)];
        assert_eq!(kept_hours(&snapshots, Retention { lines, ..retention(0, 150) }).len(), 50 + 25);
        assert_eq!(kept_hours(&snapshots, Retention { lines, ..retention(0, 300) }).len(), 25);
        assert_eq!(
            kept_hours(&snapshots, retention(0, 300)),
            Vec::from_iter((25..50).chain(100..150))
        );
    }
}
