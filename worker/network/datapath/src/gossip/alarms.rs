//! The timers of gossip, which wake the process as rarely as possible.
//!
//! Waking up is most of the cost of an idle node, and a timer of tokio wakes the process up to
//! three times for one alarm. So all alarms share one timerfd.
#![allow(unsafe_code, reason = "tokio has no safe way to wait for a timerfd")]

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};
use tokio::io::unix::AsyncFd;

use super::swim::TimerEvent;

/// A queue of alarms: timer events, each with the time at which it is due.
pub(super) struct Alarms {
    /// By due time, and by a serial number that keeps alarms with equal times in order.
    pending: BTreeMap<(Instant, u64), TimerEvent>,
    last_serial: u64,
    timer: AsyncFd<OwnedFd>,
    /// The time for which the timer is set.
    set_for: Option<Instant>,
}

impl Alarms {
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        // SAFETY: an OwnedFd keeps its descriptor open and the same for as long as it lives.
        let timer = unsafe { AsyncFd::register(timer) }?;
        Ok(Self { pending: BTreeMap::new(), last_serial: 0, timer, set_for: None })
    }

    pub(super) fn add(&mut self, at: Instant, alarm: TimerEvent) {
        self.last_serial += 1;
        self.pending.insert((at, self.last_serial), alarm);
    }

    /// Removes the earliest alarm, if it is due.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<TimerEvent> {
        let first = self.pending.first_entry()?;
        let (due_at, _) = *first.key();
        if due_at <= now { Some(first.remove()) } else { None }
    }

    /// Waits until an alarm is due, but may return earlier. Alarms for which `can_wait` is true
    /// cause no wake-up: the caller handles them at the next one. Cancel safe.
    pub(super) async fn wait(&mut self, can_wait: impl Fn(&TimerEvent) -> bool) -> io::Result<()> {
        let next = self.pending.iter().find(|(_, alarm)| !can_wait(alarm));
        if let Some(((at, _), _)) = next
            && self.set_for != Some(*at)
        {
            // Zero would stop the timer.
            let remaining =
                at.saturating_duration_since(Instant::now()).max(Duration::from_nanos(1));
            let times = Itimerspec {
                it_interval: Timespec::default(),
                it_value: remaining.try_into().map_err(io::Error::other)?,
            };
            timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::empty(), &times)?;
            self.set_for = Some(*at);
        }
        self.timer.readable().await?.clear_ready();
        self.set_for = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn alarms_that_can_wait_follow_with_the_next_one() {
        let mut alarms = Alarms::new().unwrap();
        let start = Instant::now();
        for round in 1..=3 {
            let later = start + Duration::from_millis(10) * round;
            alarms.add(later, TimerEvent::SpreadNews);
            alarms.add(start, TimerEvent::ContactSilent);
            alarms.wait(|alarm| *alarm == TimerEvent::ContactSilent).await.unwrap();
            let now = Instant::now();
            let due: Vec<_> = std::iter::from_fn(|| alarms.take_due(now)).collect();
            assert_eq!(due, [TimerEvent::ContactSilent, TimerEvent::SpreadNews]);
        }
    }
}
