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

/// Status interval of a single member, whose peers cannot change.
const ALONE_PERIOD: Duration = Duration::from_secs(2);

/// The next heartbeat, and the applied entry at the previous one.
struct Heartbeat {
    due_at: Instant,
    /// Whether `due_at` is later than usual, because the group is idle.
    is_delayed: bool,
    applied: u64,
}

/// Runs until the member stops.
pub(super) async fn run(member: Arc<Inner>, status: watch::Sender<Status>) {
    let mut changes = member.core.changes();
    let mut evicted = member.shared.evicted();
    let mut heartbeat = Heartbeat { due_at: Instant::now(), is_delayed: false, applied: 0 };
    loop {
        if *evicted.borrow_and_update() {
            member.core.forbid_elections();
        }
        let current = member.observe();
        let wake_at = member.keep_time(&current, &mut heartbeat).await;
        status.send_if_modified(|last| std::mem::replace(last, current) != *last);
        tokio::select! {
            () = member.token.cancelled() => break,
            () = member.core.changed(&mut changes) => {}
            Ok(()) = evicted.changed() => {}
            () = tokio::time::sleep_until(wake_at) => {}
            () = member.shared.timeouts.missed(), if heartbeat.is_delayed => heartbeat.due_at = Instant::now(),
        }
        // Waking up this late means that the process was suspended or overloaded.
        if wake_at.elapsed() > member.shared.timeouts.heartbeat() {
            member.shared.timeouts.record_pause();
        }
    }
    status.send_modify(|last| {
        if !matches!(last.condition, MemberState::Failed { .. }) {
            last.condition = MemberState::Stopped;
        }
        last.is_leader = false;
        last.leader = None;
    });
}

impl Inner {
    fn observe(&self) -> Status {
        let stored = self.state_machine.timeout_factor();
        self.shared.timeouts.update(self.core.leads(), stored);
        let mut status = self.core.status();
        // The log has a more precise error than openraft.
        if let (MemberState::Failed { reason }, Some(why)) =
            (&mut status.condition, self.wal.failure())
        {
            *reason = why;
        }
        self.shared.set_has_leader(status.leader.is_some());
        status
    }

    /// Sends a heartbeat if one is due, and returns the time of the next call.
    async fn keep_time(&self, status: &Status, heartbeat: &mut Heartbeat) -> Instant {
        let timeouts = &self.shared.timeouts;
        let now = Instant::now();
        if self.core.leads() {
            self.core.set_timer_enabled(false);
            if status.is_leader && status.members.len() == 1 {
                return now + ALONE_PERIOD;
            }
            if heartbeat.due_at <= now {
                let is_idle = std::mem::replace(&mut heartbeat.applied, status.last_applied)
                    == status.last_applied
                    && status.members.iter().all(|member| member.reachable);
                // The interval is read before the heartbeat is sent, because followers learn of a
                // longer interval from this heartbeat.
                let usual = timeouts.heartbeat();
                let interval = if is_idle { timeouts.idle_heartbeat() } else { usual };
                heartbeat.due_at = now + interval;
                heartbeat.is_delayed = interval > usual;
                self.core.send_heartbeat().await;
            }
            return heartbeat.due_at;
        }
        // A follower needs no election timer until the lease of the last heartbeat has ended.
        let contact = status.leader.and_then(|leader| self.shared.leader_contact(leader));
        let quiet_until = contact.map(|at| at + timeouts.lease()).filter(|until| *until > now);
        self.core.set_timer_enabled(quiet_until.is_none());
        quiet_until.unwrap_or_else(|| now + Duration::from_millis(self.options.heartbeat_ms))
    }
}
