//! The timers of gossip, which wake the process as rarely as possible.
//!
//! Waking up is most of the cost of an idle node. A timer of tokio wakes the process up to three
//! times, as it moves through the levels of the timer wheel. So all alarms share one timerfd.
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
    pending: BTreeMap<Key, TimerEvent>,
    last_serial: u64,
    timer: AsyncFd<OwnedFd>,
    /// The time for which the timer is set.
    set_for: Option<Instant>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    due_at: Instant,
    /// Keeps alarms with equal times apart, in the order in which they were added.
    serial: u64,
}

impl Alarms {
    pub(super) fn new() -> io::Result<Self> {
        let flags = TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC;
        let timer = timerfd_create(TimerfdClockId::Monotonic, flags)?;
        // SAFETY: the descriptor must stay open and must not be replaced, which `OwnedFd` ensures.
        let timer = unsafe { AsyncFd::register(timer) }?;
        Ok(Self { pending: BTreeMap::new(), last_serial: 0, timer, set_for: None })
    }

    pub(super) fn add(&mut self, due_at: Instant, alarm: TimerEvent) {
        self.last_serial += 1;
        self.pending.insert(Key { due_at, serial: self.last_serial }, alarm);
    }

    /// Removes the earliest alarm, if it is due.
    pub(super) fn take_due(&mut self, now: Instant) -> Option<TimerEvent> {
        let first = self.pending.first_entry()?;
        if first.key().due_at <= now { Some(first.remove()) } else { None }
    }

    /// Waits until an alarm is due, but may return earlier. Alarms for which `can_wait` is true
    /// cause no wake-up: the caller handles them at the next one. If all alarms can wait, this may
    /// never return. Cancel safe.
    pub(super) async fn wait(&mut self, can_wait: impl Fn(&TimerEvent) -> bool) -> io::Result<()> {
        let next = self.pending.iter().find(|(_, alarm)| !can_wait(alarm));
        if let Some((Key { due_at, .. }, _)) = next
            && self.set_for != Some(*due_at)
        {
            // Zero would stop the timer.
            let remaining =
                due_at.saturating_duration_since(Instant::now()).max(Duration::from_nanos(1));
            let times = Itimerspec {
                it_interval: Timespec::default(),
                it_value: remaining.try_into().map_err(io::Error::other)?,
            };
            timerfd_settime(self.timer.get_ref(), TimerfdTimerFlags::empty(), &times)?;
            self.set_for = Some(*due_at);
        }
        // The timerfd need not be read: readiness is edge-triggered, and setting it resets it.
        self.timer.readable().await?.clear_ready();
        self.set_for = None;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn alarm_that_can_wait_is_delivered_with_an_urgent_one() {
        let mut alarms = Alarms::new().unwrap();
        let start = Instant::now();
        // Later rounds show that the timer fires again after it was used.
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
