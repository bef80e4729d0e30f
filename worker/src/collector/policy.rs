//! Decides when the collector works, what it removes first, and when it stops.

use std::time::Duration;

use host_check::disk::Space;
use types::Timestamp;

const START_PERCENT: u64 = 80;
const STOP_PERCENT: u64 = 70;
/// Users load or pull images some time before they use them, and repeat builds. On a disk that other
/// data keeps above [`START_PERCENT`], both must still work.
const RECENT: Duration = Duration::from_hours(1);
/// Time between two rounds while the use of the disk stays the same. Each round asks the leader.
const PAUSE: Duration = Duration::from_secs(60);
const PAUSE_WHILE_FULL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Garbage {
    /// An entry of the trash of volumes. It only uses space that nothing else needs.
    Trash,
    OldCache,
    /// An old download, or an old version of a service.
    ReplaceableImage,
    /// The log of a removed task.
    KeptLog,
    /// The oldest hours of the history of usage.
    UsageHistory,
    /// A spare copy, or a version that a service has recently had.
    UsefulImage,
    RecentCache,
    /// The copy of a volume that shortens its next backup.
    Shadow,
    /// An old image that a user has built or loaded. This may be its only copy.
    OtherImage,
}

impl Garbage {
    pub(super) fn is_hard_to_get(self) -> bool {
        matches!(
            self,
            Self::Trash | Self::KeptLog | Self::UsageHistory | Self::Shadow | Self::OtherImage
        )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Goal {
    /// Less than [`STOP_PERCENT`] are used, so that the next round is far away.
    Headroom,
    /// The disk is not nearly full, even after the waiting writes.
    Room,
}

/// Each kind of garbage is removed until its goal is met. The cache precedes images of the same age,
/// because it would keep their layers on the disk.
pub(super) const STAGES: [(Garbage, Goal); 9] = [
    (Garbage::Trash, Goal::Room),
    (Garbage::OldCache, Goal::Headroom),
    (Garbage::ReplaceableImage, Goal::Headroom),
    (Garbage::KeptLog, Goal::Room),
    (Garbage::RecentCache, Goal::Room),
    (Garbage::UsefulImage, Goal::Room),
    (Garbage::Shadow, Goal::Room),
    (Garbage::UsageHistory, Goal::Room),
    (Garbage::OtherImage, Goal::Room),
];

impl Goal {
    pub(super) fn is_met(self, space: Space, wanted_bytes: u64) -> bool {
        space.has_room_for(wanted_bytes)
            && (self == Self::Room || space.used_percent() < STOP_PERCENT)
    }
}

/// The space as if the trash were empty, so that it costs no cache and no image. The size of the
/// trash can be too high because of cloned files, so a nearly full disk keeps its real values.
pub(super) fn without_trash(
    space: Space,
    wanted_bytes: u64,
    trash_bytes: impl FnOnce() -> u64,
) -> Space {
    if space.used_percent() < STOP_PERCENT || !space.has_room_for(wanted_bytes) {
        return space;
    }
    space.after_freeing(trash_bytes())
}

/// An image that no container uses, and that no service needs on this node.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Candidate {
    pub(super) is_recent: bool,
    pub(super) is_download: bool,
    /// A service has had it, and has another version now.
    pub(super) is_replaced: bool,
    /// The managers want it here because its login can expire.
    pub(super) is_spare: bool,
}

impl Candidate {
    /// `None` if it stays even on a full disk.
    pub(super) fn garbage(self) -> Option<Garbage> {
        if self.is_recent {
            (self.is_replaced && !self.is_spare).then_some(Garbage::UsefulImage)
        } else if self.is_spare {
            Some(Garbage::UsefulImage)
        } else if self.is_download || self.is_replaced {
            Some(Garbage::ReplaceableImage)
        } else {
            Some(Garbage::OtherImage)
        }
    }
}

/// A use far in the future comes from a wrong clock. It must not protect anything until that date,
/// and only moves it to the end of its stage.
pub(super) fn is_recent(used_at: Timestamp, now: Timestamp) -> bool {
    distance(used_at, now) < RECENT
}

fn distance(first: Timestamp, second: Timestamp) -> Duration {
    first.since(second).max(second.since(first))
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Measurement {
    pub(super) space: Space,
    pub(super) at: Timestamp,
}

impl Measurement {
    /// Whether a round is due although no writer waits.
    pub(super) fn needs_round(self, after_last_round: Option<Self>) -> bool {
        let is_full = !self.space.has_room_for(0);
        let has_changed = |last: Self| {
            self.space.used_percent() > last.space.used_percent()
                || (is_full && last.space.has_room_for(0))
                || distance(self.at, last.at) >= if is_full { PAUSE_WHILE_FULL } else { PAUSE }
        };
        (is_full || self.space.used_percent() >= START_PERCENT)
            && after_last_round.is_none_or(has_changed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(percent: u64) -> Space {
        Space {
            total_bytes: 100,
            used_bytes: percent,
            free_bytes: 100 - percent,
            ..Space::default()
        }
    }

    #[test]
    fn builds_are_only_removed_from_a_full_disk() {
        let build = Candidate::default();
        let download = Candidate { is_download: true, ..build };
        let replaced = Candidate { is_replaced: true, ..build };
        // The used percentage, and the size of a waiting write.
        let disks = [(69, 0), (85, 0), (85, 11), (96, 0)];
        for (candidate, expected) in [
            (download, [false, true, true, true]),
            (replaced, [false, true, true, true]),
            (build, [false, false, true, true]),
            (Candidate { is_spare: true, ..download }, [false, false, true, true]),
            (Candidate { is_recent: true, ..replaced }, [false, false, true, true]),
            (Candidate { is_recent: true, ..download }, [false; 4]),
            (Candidate { is_recent: true, ..build }, [false; 4]),
        ] {
            let stage = STAGES.into_iter().find(|(kind, _)| Some(*kind) == candidate.garbage());
            let is_removed = |(percent, bytes)| {
                stage.is_some_and(|(_, goal)| !goal.is_met(used(percent), bytes))
            };
            assert_eq!(disks.map(is_removed), expected, "{candidate:?}");
        }
    }

    #[test]
    fn logs_stay_on_a_crowded_disk_and_follow_the_trash_from_a_full_one() {
        let mut on_full_disk = STAGES.into_iter().filter(|(_, goal)| goal.is_met(used(90), 0));
        assert_eq!(on_full_disk.next(), Some((Garbage::Trash, Goal::Room)));
        assert_eq!(on_full_disk.next(), Some((Garbage::KeptLog, Goal::Room)));
        assert!(on_full_disk.any(|(garbage, _)| garbage == Garbage::UsageHistory));
    }

    #[test]
    fn trash_counts_as_free_until_the_disk_is_nearly_full() {
        for (percent, wanted_bytes, expected) in [(85, 0, 55), (85, 11, 85), (97, 0, 97)] {
            assert_eq!(without_trash(used(percent), wanted_bytes, || 30), used(expected));
        }
    }

    #[test]
    fn rounds_pause_while_nothing_changes() {
        let measured =
            |(percent, secs)| Measurement { space: used(percent), at: Timestamp::from_secs(secs) };
        for (now, last, expected) in [
            ((79, 0), None, false),
            ((80, 0), None, true),
            ((85, 59), Some((85, 0)), false),
            ((85, 60), Some((85, 0)), true),
            ((86, 2), Some((85, 0)), true),
            ((97, 2), Some((97, 0)), false),
            ((97, 6), Some((97, 0)), true),
            ((85, 0), Some((85, 9000)), true), // The clock was set back.
        ] {
            assert_eq!(measured(now).needs_round(last.map(measured)), expected, "{now:?} {last:?}");
        }
    }

    #[test]
    fn a_wrong_date_protects_nothing_for_long() {
        let now = Timestamp::from_secs(10_000);
        let recent =
            [1, 9_000, 11_000, 900_000].map(|secs| is_recent(Timestamp::from_secs(secs), now));
        assert_eq!(recent, [false, true, true, false]);
    }
}
