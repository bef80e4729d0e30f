//! Work queue of the orchestrator: services and slots that changed, and timers.

use std::collections::{BTreeMap, BTreeSet};

use types::{ServiceId, Timestamp};

use crate::service_plan::{SlotKey, Timer};

/// The part of a service to process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Individual slots. A service with ten thousand tasks is not processed completely because one
    /// of them failed.
    Slots(BTreeSet<SlotKey>),
    Service,
}

/// Work that is due, and timers for future work.
#[derive(Debug, Default)]
pub(crate) struct WorkQueue {
    due: BTreeMap<ServiceId, Scope>,
    /// The timers in the order in which they expire. No slot means the complete service.
    by_time: BTreeSet<(Timestamp, ServiceId, Option<SlotKey>)>,
    /// The same timers, so that those of a service or slot can be replaced.
    by_key: BTreeMap<(ServiceId, Option<SlotKey>), Timestamp>,
}

impl WorkQueue {
    pub(crate) fn mark_service(&mut self, service: ServiceId) {
        self.due.insert(service, Scope::Service);
    }

    pub(crate) fn mark_slot(&mut self, service: ServiceId, key: SlotKey) {
        let scope = self.due.entry(service).or_insert_with(|| Scope::Slots(BTreeSet::new()));
        if let Scope::Slots(slots) = scope {
            slots.insert(key);
        }
    }

    /// Takes the marked work, and the work of expired timers. These timers remain, and expire
    /// again, until [`Self::set_timers`] replaces them.
    pub(crate) fn take(&mut self, now: Timestamp) -> BTreeMap<ServiceId, Scope> {
        let expired: Vec<_> = self
            .by_time
            .iter()
            .take_while(|(at, _, _)| *at <= now)
            .map(|(_, service, key)| (*service, *key))
            .collect();
        for (service, key) in expired {
            match key {
                Some(key) => self.mark_slot(service, key),
                None => self.mark_service(service),
            }
        }
        std::mem::take(&mut self.due)
    }

    /// Replaces the timers of the processed part with those that its plan requested. Of several
    /// timers for the same slot or service, the earliest counts.
    pub(crate) fn set_timers(&mut self, service: ServiceId, scope: &Scope, timers: &[Timer]) {
        let timer_keys: Vec<_> = match scope {
            Scope::Service => {
                let all = (service, None)..=(service, Some(SlotKey::MAX));
                self.by_key.range(all).map(|(timer_key, _)| *timer_key).collect()
            }
            Scope::Slots(keys) => keys.iter().map(|key| (service, Some(*key))).collect(),
        };
        for (service, slot) in timer_keys {
            if let Some(at) = self.by_key.remove(&(service, slot)) {
                self.by_time.remove(&(at, service, slot));
            }
        }
        for timer in timers {
            let timer_key = (service, timer.slot);
            if self.by_key.get(&timer_key).is_none_or(|known| timer.at < *known) {
                if let Some(later) = self.by_key.insert(timer_key, timer.at) {
                    self.by_time.remove(&(later, service, timer.slot));
                }
                self.by_time.insert((timer.at, service, timer.slot));
            }
        }
    }

    pub(crate) fn next_timer(&self) -> Option<Timestamp> {
        self.by_time.first().map(|(at, _, _)| *at)
    }

    /// True if nothing is due except timers.
    #[cfg(test)]
    pub(crate) fn has_no_marks(&self) -> bool {
        self.due.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ServiceId = ServiceId::MIN;
    const B: ServiceId = ServiceId::MAX;

    fn secs(secs: u64) -> Timestamp {
        Timestamp::from_secs(secs)
    }

    fn slots(numbers: &[u64]) -> Scope {
        Scope::Slots(numbers.iter().map(|number| SlotKey::Number(*number)).collect())
    }

    /// A timer at this second, for the slot with this number or else for the complete service.
    fn timer(slot: Option<u64>, at: u64) -> Timer {
        Timer { slot: slot.map(SlotKey::Number), at: secs(at) }
    }

    #[test]
    fn service_includes_its_slots() {
        let mut queue = WorkQueue::default();
        queue.mark_slot(A, SlotKey::Number(1));
        queue.mark_slot(A, SlotKey::Number(3));
        queue.mark_slot(B, SlotKey::Number(1));
        queue.mark_service(B);
        queue.mark_slot(B, SlotKey::Number(2));
        let due = queue.take(secs(0));
        assert_eq!(due, BTreeMap::from([(A, slots(&[1, 3])), (B, Scope::Service)]));
        assert!(queue.has_no_marks());
    }

    #[test]
    fn timers_remain_until_replaced() {
        let mut queue = WorkQueue::default();
        let timers = [timer(None, 20), timer(Some(1), 5), timer(Some(2), 10), timer(Some(2), 15)];
        queue.set_timers(A, &Scope::Service, &timers);
        assert_eq!(queue.next_timer(), Some(secs(5)));
        assert_eq!(queue.take(secs(4)), BTreeMap::new());
        assert_eq!(queue.take(secs(12)), BTreeMap::from([(A, slots(&[1, 2]))]));

        queue.set_timers(A, &slots(&[1]), &[]);
        assert_eq!(queue.take(secs(12)), BTreeMap::from([(A, slots(&[2]))]));
        queue.set_timers(A, &slots(&[2]), &[timer(Some(2), 30)]);
        assert_eq!(queue.next_timer(), Some(secs(20)));
        assert_eq!(queue.take(secs(20)), BTreeMap::from([(A, Scope::Service)]));

        queue.set_timers(B, &Scope::Service, &[timer(Some(1), 40)]);
        queue.set_timers(A, &Scope::Service, &[]);
        assert_eq!(queue.next_timer(), Some(secs(40)), "timers of other services remain");
    }
}
