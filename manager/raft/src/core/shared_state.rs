//! State shared by the parts of a Raft member: the applied index, the removed members, addresses,
//! contact with the leader, timeouts and the growth of the log.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::outage::Outages;
use super::timeouts::Timeouts;
use crate::{Error, Options};

pub(crate) struct SharedState {
    member_id: u64,
    applied_index: watch::Sender<u64>,
    is_self_removed: watch::Sender<bool>,
    /// IDs of all members that were removed from the group.
    removed: RwLock<BTreeSet<u64>>,
    addrs: RwLock<BTreeMap<u64, String>>,
    /// The sender and the time of the last message from a leader.
    leader_contact: Mutex<Option<(u64, Instant)>>,
    /// Time since which this member has had no leader.
    leader_lost_at: Mutex<Option<Instant>>,
    /// The members that the last heartbeat has reported as unreachable.
    unreachable_from_leader: Mutex<BTreeSet<u64>>,
    /// Tracks and logs which other members do not respond to calls of this one.
    pub(crate) outages: Outages,
    pub(crate) timeouts: Timeouts,
    /// The error with which the state machine has stopped.
    fault: Mutex<Option<Error>>,
    growth: Mutex<Growth>,
    /// Growth of the log in bytes at which a snapshot is due.
    log_bytes_max: u64,
    snapshot_due: Notify,
    has_openraft_ended: AtomicBool,
    writes: Mutex<Writes>,
}

/// Entries that this member has committed as leader.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Writes {
    pub(crate) count: u64,
    /// Total time until they were committed.
    pub(crate) time: Duration,
}

/// Size of the log since the last snapshot.
#[derive(Default)]
struct Growth {
    entries: u64,
    bytes: u64,
}

impl SharedState {
    pub(crate) fn new(member_id: u64, options: &Options) -> Self {
        Self {
            member_id,
            applied_index: watch::Sender::new(0),
            is_self_removed: watch::Sender::new(false),
            removed: RwLock::default(),
            addrs: RwLock::default(),
            leader_contact: Mutex::default(),
            leader_lost_at: Mutex::default(),
            unreachable_from_leader: Mutex::default(),
            outages: Outages::default(),
            timeouts: Timeouts::new(options),
            fault: Mutex::default(),
            growth: Mutex::default(),
            log_bytes_max: options.snapshot_interval_bytes,
            snapshot_due: Notify::new(),
            has_openraft_ended: AtomicBool::new(false),
            writes: Mutex::default(),
        }
    }

    pub(crate) fn member_id(&self) -> u64 {
        self.member_id
    }

    pub(crate) fn set_ended(&self) {
        self.has_openraft_ended.store(true, Ordering::Relaxed);
    }

    /// Whether the tasks of openraft have ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.has_openraft_ended.load(Ordering::Relaxed)
    }

    /// Watches the index of the last applied entry.
    pub(crate) fn applied(&self) -> watch::Receiver<u64> {
        self.applied_index.subscribe()
    }

    pub(crate) fn set_applied(&self, index: u64) {
        self.applied_index.send_replace(index);
    }

    /// Watches whether this member was removed from its group.
    pub(crate) fn own_removal(&self) -> watch::Receiver<bool> {
        self.is_self_removed.subscribe()
    }

    pub(crate) fn record_own_removal(&self) {
        let is_new = self.is_self_removed.send_if_modified(|is_removed| {
            let was_removed = std::mem::replace(is_removed, true);
            !was_removed
        });
        if is_new {
            tracing::warn!(member = self.member_id, "this member was removed from the Raft group");
        }
    }

    /// Whether `id` was removed from the group, so that its messages must be rejected.
    pub(crate) fn is_removed(&self, id: u64) -> bool {
        self.removed.read().contains(&id)
    }

    pub(crate) fn set_removed(&self, removed: &BTreeSet<u64>) {
        self.removed.write().clone_from(removed);
        if removed.contains(&self.member_id) {
            self.record_own_removal();
        }
    }

    /// Last known address of member `id`.
    pub(crate) fn addr(&self, id: u64) -> Option<String> {
        self.addrs.read().get(&id).cloned()
    }

    /// Records the address of member `id`. Clients look it up here for every call, because openraft
    /// does not pass a changed address to an existing client.
    pub(crate) fn set_addr(&self, id: u64, addr: &str) {
        self.addrs.write().insert(id, addr.to_owned());
    }

    pub(crate) fn record_leader_contact(&self, leader: u64, now: Instant) {
        *self.leader_contact.lock() = Some((leader, now));
    }

    /// Time of the last message from a leader, if that was `leader`.
    pub(crate) fn last_contact_with(&self, leader: u64) -> Option<Instant> {
        let (sender, received_at) = (*self.leader_contact.lock())?;
        (sender == leader).then_some(received_at)
    }

    /// Records whether this member has a leader. The time of a loss is kept until it has one again.
    pub(crate) fn set_has_leader(&self, has_leader: bool) {
        let mut lost_at = self.leader_lost_at.lock();
        *lost_at = if has_leader { None } else { Some(lost_at.unwrap_or_else(Instant::now)) };
    }

    /// Zero while this member has a leader.
    pub(crate) fn time_without_leader(&self) -> Duration {
        self.leader_lost_at.lock().map_or(Duration::ZERO, |lost_at| lost_at.elapsed())
    }

    pub(crate) fn set_unreachable_from_leader(&self, members: BTreeSet<u64>) {
        *self.unreachable_from_leader.lock() = members;
    }

    pub(crate) fn unreachable_from_leader(&self) -> BTreeSet<u64> {
        self.unreachable_from_leader.lock().clone()
    }

    /// Keeps an error for [`Self::take_fault`], because openraft only passes on its text.
    pub(crate) fn set_fault(&self, error: Error) {
        *self.fault.lock() = Some(error);
    }

    pub(crate) fn take_fault(&self) -> Option<Error> {
        self.fault.lock().take()
    }

    /// Counts an applied entry of `bytes`. Requests a snapshot when the entries total
    /// `log_bytes_max`, or after `entries_max` of them: a setting that can change with each entry.
    pub(crate) fn record_entry(&self, bytes: usize, entries_max: u64) {
        let mut growth = self.growth.lock();
        growth.entries += 1;
        growth.bytes += bytes as u64;
        if growth.entries >= entries_max || growth.bytes >= self.log_bytes_max {
            *growth = Growth::default();
            self.snapshot_due.notify_one();
        }
    }

    /// Restarts the count of entries and bytes, because a snapshot was started.
    pub(crate) fn reset_growth(&self) {
        *self.growth.lock() = Growth::default();
    }

    /// Waits until a snapshot is due because of the length or size of the log.
    pub(crate) async fn snapshot_due(&self) {
        self.snapshot_due.notified().await;
    }

    /// Counts an entry that this member has committed as leader.
    pub(crate) fn record_write(&self, duration: Duration) {
        let mut writes = self.writes.lock();
        writes.count += 1;
        writes.time += duration;
    }

    pub(crate) fn writes(&self) -> Writes {
        *self.writes.lock()
    }
}
