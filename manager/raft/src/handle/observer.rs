//! The loop that observes a member: it publishes the status, sends the heartbeats of a leader, and
//! switches openraft's election timer on and off. That timer only runs while the leader is silent.
//! openraft cannot decide this alone: it does not see the chunks of a snapshot arrive, and a
//! running timer would not notice that the timeouts have become shorter.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::Inner;
use crate::{MemberState, Status};

/// Interval between status updates of a leader without other members, which sends no heartbeats.
const ALONE_PERIOD: Duration = Duration::from_secs(2);

/// The schedule of a leader's heartbeats.
struct Schedule {
    due_at: Instant,
    /// Whether `due_at` is later than usual, because the group is idle.
    is_delayed: bool,
    /// The applied index at the previous heartbeat, at first 0. If unchanged, the group is idle.
    applied: u64,
}

/// Runs until the member stops.
pub(super) async fn run(inner: Arc<Inner>, status_sender: watch::Sender<Status>) {
    let timeouts = &inner.shared.timeouts;
    let mut metrics = inner.core.watch_metrics();
    let mut own_removal = inner.shared.own_removal();
    let mut heartbeat = Schedule { due_at: Instant::now(), is_delayed: false, applied: 0 };
    loop {
        let status = inner.refresh_status();
        let wake_at = if inner.core.leads() {
            inner.send_due_heartbeat(&status, &mut heartbeat).await
        } else {
            inner.switch_election_timer(&status)
        };
        status_sender.send_if_modified(|published| {
            let is_changed = *published != status;
            *published = status;
            is_changed
        });
        tokio::select! {
            () = inner.shutdown.cancelled() => break,
            () = inner.core.wait_for_change(&mut metrics) => {}
            Ok(()) = own_removal.changed() => {}
            () = tokio::time::sleep_until(wake_at) => {}
            // If a follower does not answer a heartbeat, the longer interval of an idle group ends.
            () = timeouts.missed(), if heartbeat.is_delayed => heartbeat.due_at = Instant::now(),
        }
        // Waking up this late means that the process was suspended or overloaded. The other
        // members must then not be blamed for their silence.
        if wake_at.elapsed() > timeouts.heartbeat_interval() {
            timeouts.record_pause();
        }
    }
    status_sender.send_modify(|published| {
        if !matches!(published.condition, MemberState::Failed { .. }) {
            published.condition = MemberState::Stopped;
        }
        published.is_leader = false;
        published.leader = None;
    });
}

impl Inner {
    /// Returns the current status. Also records who leads, and the stored factor by which the
    /// timeouts are extended on a slow network.
    fn refresh_status(&self) -> Status {
        let stored_factor = self.state_machine.timeout_factor();
        self.shared.timeouts.set_role_and_factor(self.core.leads(), stored_factor);
        let mut status = self.core.status();
        // The write-ahead log has a more precise error than openraft.
        if let (MemberState::Failed { reason }, Some(log_failure)) =
            (&mut status.condition, self.wal.failure())
        {
            *reason = log_failure;
        }
        self.shared.set_has_leader(status.leader.is_some());
        status
    }

    /// Runs on the winner of the last election. Returns the time at which to call it again.
    async fn send_due_heartbeat(&self, status: &Status, heartbeat: &mut Schedule) -> Instant {
        let timeouts = &self.shared.timeouts;
        let now = Instant::now();
        self.core.set_election_timer_enabled(false);
        if status.is_leader && status.members.len() == 1 {
            return now + ALONE_PERIOD;
        }
        if heartbeat.due_at <= now {
            let applied_before = std::mem::replace(&mut heartbeat.applied, status.last_applied);
            let is_idle = applied_before == status.last_applied
                && status.members.iter().all(|member| member.reachable);
            // The interval is read before the heartbeat is sent: it must not be longer than the
            // one that the followers learn from this heartbeat.
            let usual_interval = timeouts.heartbeat_interval();
            let interval = if is_idle { timeouts.idle_interval() } else { usual_interval };
            heartbeat.due_at = now + interval;
            heartbeat.is_delayed = interval > usual_interval;
            self.core.send_heartbeat().await;
        }
        heartbeat.due_at
    }

    /// Runs on a follower, which needs no election timer during the lease: the time after a
    /// heartbeat in which it supports no election. Returns the time at which to call it again.
    fn switch_election_timer(&self, status: &Status) -> Instant {
        let timeouts = &self.shared.timeouts;
        let now = Instant::now();
        let contact = status.leader.and_then(|leader| self.shared.last_contact_with(leader));
        let lease_end = contact.map(|time| time + timeouts.lease()).filter(|until| *until > now);
        // A removed member must not disturb its former group.
        let is_removed = status.condition == MemberState::Removed;
        self.core.set_election_timer_enabled(lease_end.is_none() && !is_removed);
        // Without a lease, this only polls for a leader, so the interval is not scaled.
        lease_end.unwrap_or_else(|| now + Duration::from_millis(self.options.heartbeat_ms))
    }
}
