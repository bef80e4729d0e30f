//! The timer of a member: sends heartbeats, allows elections and publishes the status.
//!
//! The timer of openraft wakes five times in each heartbeat interval, so it only runs when an
//! election may be necessary.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::Inner;
use crate::{MemberState, Status};

/// Interval between status updates of a leader without other members, which sends no heartbeats.
const ALONE_PERIOD: Duration = Duration::from_secs(2);

/// The schedule of a leader's heartbeats.
struct HeartbeatSchedule {
    due_at: Instant,
    /// Whether `due_at` is later than usual, because the group is idle.
    is_delayed: bool,
    /// The applied index at the previous heartbeat. If it has not changed, the group is idle.
    applied: u64,
}

/// Runs until the member stops.
pub(super) async fn run(member: Arc<Inner>, status: watch::Sender<Status>) {
    let mut changes = member.core.changes();
    let mut own_removal = member.shared.own_removal();
    let mut heartbeat = HeartbeatSchedule { due_at: Instant::now(), is_delayed: false, applied: 0 };
    loop {
        if *own_removal.borrow_and_update() {
            member.core.forbid_elections();
        }
        let current = member.observe();
        let wake_at = member.run_timers(&current, &mut heartbeat).await;
        // Watchers are only woken if the status has changed.
        status.send_if_modified(|published| std::mem::replace(published, current) != *published);
        tokio::select! {
            () = member.token.cancelled() => break,
            () = member.core.changed(&mut changes) => {}
            Ok(()) = own_removal.changed() => {}
            () = tokio::time::sleep_until(wake_at) => {}
            // A missed heartbeat ends the longer interval of an idle group.
            () = member.shared.timeouts.missed(), if heartbeat.is_delayed => heartbeat.due_at = Instant::now(),
        }
        // Waking up this late means that the process was suspended or overloaded.
        if wake_at.elapsed() > member.shared.timeouts.heartbeat_interval() {
            member.shared.timeouts.record_pause();
        }
    }
    status.send_modify(|published| {
        if !matches!(published.condition, MemberState::Failed { .. }) {
            published.condition = MemberState::Stopped;
        }
        published.is_leader = false;
        published.leader = None;
    });
}

impl Inner {
    /// Returns the current status, and passes the leadership on to the timeouts and `shared`.
    fn observe(&self) -> Status {
        let stored_factor = self.state_machine.timeout_factor();
        self.shared.timeouts.update(self.core.leads(), stored_factor);
        let mut status = self.core.status();
        // The log has a more precise error than openraft.
        if let (MemberState::Failed { reason }, Some(log_failure)) =
            (&mut status.condition, self.wal.failure())
        {
            *reason = log_failure;
        }
        self.shared.set_has_leader(status.leader.is_some());
        status
    }

    /// Sends a heartbeat if one is due, and switches openraft's election timer on or off. Returns
    /// the time at which to call this again.
    async fn run_timers(&self, status: &Status, heartbeat: &mut HeartbeatSchedule) -> Instant {
        let timeouts = &self.shared.timeouts;
        let now = Instant::now();
        if self.core.leads() {
            self.core.set_timer_enabled(false);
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
            return heartbeat.due_at;
        }
        // A follower needs no election timer during the lease: the time after a heartbeat in which
        // it supports no election.
        let contact = status.leader.and_then(|leader| self.shared.leader_contact(leader));
        let lease_end = contact.map(|at| at + timeouts.lease()).filter(|until| *until > now);
        self.core.set_timer_enabled(lease_end.is_none());
        lease_end.unwrap_or_else(|| now + Duration::from_millis(self.options.heartbeat_ms))
    }
}
