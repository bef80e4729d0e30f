//! Timeouts that fit the network: the configured ones, multiplied by a factor.
//!
//! The leader derives the factor from the round-trip times of its heartbeats, and sends it with
//! them. Members without a leader can only raise it, after slow responses to their requests for
//! votes. Different factors on two members can cause an election, but no wrong result: neither
//! reads nor writes rely on timing.
//!
//! The heartbeat interval must be 1.5 times the round trip to the slowest member, ignoring the
//! three slowest of its last 64 round trips. A lost packet shows as a slow round trip. Heartbeats
//! carry the factor because the log cannot advance while the timeouts are too short. The leader
//! also stores a lasting factor in the state machine, so that restarted members begin with it.
//!
//! ```text
//! slowest round trip   needed interval   factor, with heartbeats of 100 ms
//! 2 ms                 3 ms              1
//! 150 ms               225 ms            3
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::clock::Clock;
use crate::Options;

/// Largest factor. With the default options, it suffices for round trips of 1.3 s.
const FACTOR_MAX: u32 = 20;
/// Number of round trips that count for each member. Several are slow if a link loses packets.
const ROUND_TRIPS_KEPT: usize = 64;
/// Time after which a round trip, or a silent member, no longer counts.
const AGE_MAX: Duration = Duration::from_secs(30);
/// Number of slow round trips that do not raise the factor, such as those of a paused process.
const OUTLIERS: usize = 3;
/// The factor rises if the heartbeat interval is below this percentage of the slowest round trip.
const RAISING_PERCENT: u32 = 150;
/// Lowering needs a wider margin and ignores fewer outliers, so that the factor does not flap.
const LOWERING_PERCENT: u32 = 250;
const LOWERING_OUTLIERS: usize = 1;
/// Time for which a leader measures before it lowers the factor.
const OBSERVATION_MIN: Duration = Duration::from_secs(10);
/// Time for which a leader measures before it sends fewer heartbeats.
const STEADY_MIN: Duration = Duration::from_secs(2);

/// The current timeouts of a member.
pub(crate) struct Timeouts {
    /// The clock of openraft, which also holds the current factor.
    pub(crate) clock: Clock,
    /// This and `election_max` are the configured values, without the factor.
    heartbeat: Duration,
    election_max: Duration,
    state: Mutex<State>,
    heartbeat_missed: Notify,
}

#[derive(Default)]
struct State {
    /// False without a stored factor, which means that some members cannot extend their timeouts.
    is_adaptive: bool,
    is_leading: bool,
    /// Whether a leader or a measurement has set the factor, so that the stored one is outdated.
    has_current_factor: bool,
    contacts_by_id: BTreeMap<u64, Contact>,
    /// End of the last time in which this process did not run.
    paused_at: Option<Instant>,
    /// Time at which a heartbeat last had no response.
    missed_at: Option<Instant>,
}

/// The messages received from one member: when the first and the last one arrived.
struct Contact {
    first_at: Instant,
    last_at: Instant,
    /// The newest first.
    round_trips: VecDeque<RoundTrip>,
}

struct RoundTrip {
    ended_at: Instant,
    duration: Duration,
}

impl Contact {
    /// The longest round trip without the `outliers` slowest ones, if any remains.
    fn slowest_round_trip(&self, outliers: usize) -> Option<Duration> {
        let mut times: Vec<Duration> = self.round_trips.iter().map(|trip| trip.duration).collect();
        let index = times.len().checked_sub(outliers + 1)?;
        let (_faster, slowest, _outliers) = times.select_nth_unstable(index);
        Some(*slowest)
    }
}

impl Timeouts {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            clock: Clock::default(),
            heartbeat: Duration::from_millis(options.heartbeat_ms),
            election_max: Duration::from_millis(options.election_max_ms),
            state: Mutex::default(),
            heartbeat_missed: Notify::new(),
        }
    }

    pub(crate) fn factor(&self) -> u32 {
        self.clock.factor()
    }

    /// Multiplies a time that suffices on a LAN by the factor.
    pub(crate) fn scaled(&self, time: Duration) -> Duration {
        time.saturating_mul(self.factor())
    }

    pub(crate) fn heartbeat_interval(&self) -> Duration {
        self.scaled(self.heartbeat)
    }

    /// Time until the next heartbeat while nothing is written: up to twice the usual interval if
    /// all members have answered within a quarter of it for some time. That is at most half of
    /// [`Self::lease`], so a lost heartbeat can be repeated before a follower supports an election.
    pub(crate) fn idle_interval(&self) -> Duration {
        let is_quick = |contact: &Contact| {
            let round_trip = contact.slowest_round_trip(OUTLIERS);
            contact.last_at - contact.first_at >= STEADY_MIN
                && round_trip.is_some_and(|time| time <= self.heartbeat / 4)
        };
        let state = self.state.lock();
        let disturbed_at = state.paused_at.max(state.missed_at);
        let is_calm = disturbed_at.is_none_or(|at| at.elapsed() >= AGE_MAX);
        if self.factor() == 1 && is_calm && state.contacts_by_id.values().all(is_quick) {
            (self.election_max / 2).clamp(self.heartbeat, self.heartbeat * 2)
        } else {
            self.heartbeat_interval()
        }
    }

    /// Time after a heartbeat in which a follower supports no election.
    pub(crate) fn lease(&self) -> Duration {
        self.scaled(self.election_max)
    }

    /// Time for which a member counts as reachable after its last message. An election starts at
    /// most this long after the last heartbeat.
    pub(crate) fn contact_timeout(&self) -> Duration {
        self.lease() * 2
    }

    /// Records whether this member leads, and the factor that its state machine has stored. That
    /// applies until a current one is known. A leader without a stored factor returns to 1.
    pub(crate) fn set_role_and_factor(&self, is_leading: bool, stored: Option<u32>) {
        let mut state = self.state.lock();
        state.is_leading = is_leading;
        state.is_adaptive = stored.is_some();
        if !state.has_current_factor || (is_leading && !state.is_adaptive) {
            self.set_factor(stored.unwrap_or(1));
        }
    }

    /// Adopts the factor in a heartbeat of the leader, which supersedes this member's measurements.
    pub(crate) fn adopt_factor(&self, factor: u32) {
        let mut state = self.state.lock();
        state.has_current_factor = true;
        state.contacts_by_id.clear();
        self.set_factor(factor);
    }

    /// Records that a message of a member has arrived, and its round trip if it is a response.
    pub(crate) fn record_contact(&self, member: u64, round_trip: Option<Duration>) {
        let mut state = self.state.lock();
        let now = Instant::now();
        let contacts = &mut state.contacts_by_id;
        contacts.retain(|_, contact| now - contact.last_at < AGE_MAX);
        let contact = contacts.entry(member).or_insert_with(|| Contact {
            first_at: now,
            last_at: now,
            round_trips: VecDeque::new(),
        });
        contact.last_at = now;
        let Some(duration) = round_trip else { return };
        contact.round_trips.push_front(RoundTrip { ended_at: now, duration });
        contact.round_trips.truncate(ROUND_TRIPS_KEPT);
        contact.round_trips.retain(|trip| now - trip.ended_at < AGE_MAX);
        let has_measured_enough = now - contact.first_at >= OBSERVATION_MIN;
        if state.is_adaptive {
            self.adapt(&mut state, has_measured_enough);
        }
    }

    /// Records that this process was suspended or overloaded, which says nothing about the others.
    pub(crate) fn record_pause(&self) {
        self.state.lock().paused_at = Some(Instant::now());
    }

    /// Records a heartbeat without a response.
    pub(crate) fn record_miss(&self) {
        self.state.lock().missed_at = Some(Instant::now());
        self.heartbeat_missed.notify_one();
    }

    /// Waits for a heartbeat without a response, which ends the interval of
    /// [`Self::idle_interval`].
    pub(crate) async fn missed(&self) {
        self.heartbeat_missed.notified().await;
    }

    /// Whether a message of `member` has arrived within [`Self::contact_timeout`]. Also true if
    /// this process was paused within that time, because it could not receive messages then.
    pub(crate) fn has_contact(&self, member: u64) -> bool {
        let state = self.state.lock();
        let contact_at = state.contacts_by_id.get(&member).map(|contact| contact.last_at);
        contact_at.max(state.paused_at).is_some_and(|time| time.elapsed() <= self.contact_timeout())
    }

    /// Adapts the factor to the round trips: a response must arrive before the next heartbeat. Only
    /// a leader that has measured for [`OBSERVATION_MIN`] lowers the factor, and by one at a time:
    /// after a larger step, followers could start an election before its next heartbeat is due.
    fn adapt(&self, state: &mut State, has_measured_enough: bool) {
        // The factor at which the heartbeat interval is `percent` of the slowest round trip.
        let factor_for = |outliers: usize, percent: u32| {
            let peers = state.contacts_by_id.values();
            let slowest = peers.filter_map(|peer| peer.slowest_round_trip(outliers)).max()?;
            let interval = (slowest * percent / 100).as_micros();
            u32::try_from(interval.div_ceil(self.heartbeat.as_micros())).ok()
        };
        let factor = self.factor();
        let may_lower = state.is_leading && has_measured_enough && factor > 1;
        let ample_factor = || factor_for(LOWERING_OUTLIERS, LOWERING_PERCENT);
        let adapted = match factor_for(OUTLIERS, RAISING_PERCENT) {
            Some(needed) if needed > factor => needed,
            _ if may_lower && ample_factor().is_some_and(|ample| ample < factor) => factor - 1,
            _ => return,
        };
        state.has_current_factor = true;
        self.set_factor(adapted);
    }

    fn set_factor(&self, factor: u32) {
        self.clock.set_factor(factor.clamp(1, FACTOR_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::DataKey;

    const LEADER: bool = true;
    const CANDIDATE: bool = false;
    const PEER: u64 = 2;

    /// Timeouts with the default heartbeat interval of 100 ms and the `stored` factor.
    fn timeouts(is_leading: bool, stored: Option<u32>) -> Timeouts {
        let timeouts = Timeouts::new(&Options::new("raft".into(), 1, DataKey::new([1; 32])));
        timeouts.set_role_and_factor(is_leading, stored);
        timeouts
    }

    /// Records series of (count, milliseconds) of round trips to `member`, four per second.
    async fn measure(timeouts: &Timeouts, member: u64, series: &[(usize, u64)]) {
        for millis in series.iter().flat_map(|&(count, millis)| vec![millis; count]) {
            tokio::time::advance(Duration::from_millis(250)).await;
            timeouts.record_contact(member, Some(Duration::from_millis(millis)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn factor_follows_the_round_trips() {
        // Name, role, stored factor, series of (count, milliseconds), expected factor. A round trip
        // of 500 ms needs an interval of 750 ms, and thus the factor 8. A leader lowers the factor
        // once for each round trip after `OBSERVATION_MIN`, which ends with the 41st.
        type Case = (&'static str, bool, Option<u32>, &'static [(usize, u64)], u32);
        let cases: [Case; 11] = [
            ("LAN", LEADER, Some(1), &[(50, 60)], 1),
            ("stored", LEADER, Some(6), &[], 6),
            ("far", LEADER, Some(1), &[(50, 1), (4, 500)], 8),
            ("outliers", LEADER, Some(1), &[(50, 1), (3, 5000)], 1),
            ("lossy", LEADER, Some(4), &[(1, 200), (30, 1), (1, 200), (30, 1)], 4),
            ("limit", LEADER, Some(1), &[(4, 60_000)], FACTOR_MAX),
            ("a little faster", LEADER, Some(1), &[(4, 500), (99, 300)], 8),
            ("fast again", LEADER, Some(1), &[(4, 500), (99, 1)], 1),
            ("in steps", LEADER, Some(8), &[(42, 1)], 6),
            ("candidate", CANDIDATE, Some(1), &[(4, 500), (99, 1)], 8),
            ("no stored factor", LEADER, None, &[(50, 500)], 1),
        ];
        for (name, is_leading, stored, measured, expected) in cases {
            let timeouts = timeouts(is_leading, stored);
            measure(&timeouts, PEER, measured).await;
            // The stored factor must not replace a measured one.
            timeouts.set_role_and_factor(is_leading, stored);
            assert_eq!(timeouts.factor(), expected, "{name}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_steady_members_get_fewer_heartbeats() {
        // Name, series of (count, milliseconds), disturbance, expected interval in milliseconds.
        type Case = (&'static str, &'static [(usize, u64)], Option<fn(&Timeouts)>, u64);
        let cases: [Case; 7] = [
            ("LAN", &[(20, 1)], None, 200),
            ("new member", &[(5, 1)], None, 100),
            ("distant", &[(20, 40)], None, 100),
            ("lossy", &[(20, 1), (4, 50), (20, 1)], None, 100),
            ("slow", &[(20, 500)], None, 800),
            ("overloaded leader", &[(20, 1)], Some(Timeouts::record_pause), 100),
            ("lost heartbeat", &[(20, 1)], Some(Timeouts::record_miss), 100),
        ];
        for (name, measured, disturbance, expected_ms) in cases {
            let timeouts = timeouts(LEADER, Some(1));
            measure(&timeouts, PEER, measured).await;
            if let Some(record) = disturbance {
                record(&timeouts);
            }
            assert_eq!(timeouts.idle_interval(), Duration::from_millis(expected_ms), "{name}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slowest_member_counts_while_it_responds() {
        let timeouts = timeouts(LEADER, Some(1));
        measure(&timeouts, 2, &[(4, 200)]).await;
        measure(&timeouts, 3, &[(99, 1)]).await;
        assert_eq!(timeouts.factor(), 3);
        // Member 2 has now been silent for 25 s, and no longer counts after `AGE_MAX`.
        measure(&timeouts, 3, &[(30, 1)]).await;
        assert_eq!(timeouts.factor(), 1);
        assert_eq!([2, 3].map(|id| timeouts.has_contact(id)), [false, true]);
        timeouts.record_pause();
        assert!(timeouts.has_contact(2), "a paused process cannot judge the others");
    }
}
