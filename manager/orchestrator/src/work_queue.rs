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
        match scope {
            Scope::Slots(slots) => {
                slots.insert(key);
            }
            Scope::Service => {}
        }
    }

    /// Removes all due work, including expired timers. Timers remain until they are replaced.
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

    /// Replaces the timers of the processed part with those that its plan requested.
    pub(crate) fn set_alarms(&mut self, service: ServiceId, scope: &Scope, wakes: &[Timer]) {
        let keys_of_timers: Vec<_> = match scope {
            Scope::Service => {
                let all = (service, None)..=(service, Some(SlotKey::MAX));
                self.by_key.range(all).map(|(key_of_timer, _)| *key_of_timer).collect()
            }
            Scope::Slots(keys) => keys.iter().map(|key| (service, Some(*key))).collect(),
        };
        for (service, slot) in keys_of_timers {
            if let Some(at) = self.by_key.remove(&(service, slot)) {
                self.by_time.remove(&(at, service, slot));
            }
        }
        for wake in wakes {
            let key_of_timer = (service, wake.slot);
            let earlier = self.by_key.get(&key_of_timer).filter(|known| **known <= wake.at);
            if earlier.is_none() {
                if let Some(later) = self.by_key.insert(key_of_timer, wake.at) {
                    self.by_time.remove(&(later, service, wake.slot));
                }
                self.by_time.insert((wake.at, service, wake.slot));
            }
        }
    }

    /// Time of the next timer.
    pub(crate) fn next_alarm(&self) -> Option<Timestamp> {
        self.by_time.first().map(|(at, _, _)| *at)
    }

    /// True if nothing is due except timers.
    #[cfg(test)]
    pub(crate) fn is_clear(&self) -> bool {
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

    fn wake(slot: Option<u64>, at: u64) -> Timer {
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
        assert!(queue.is_clear());
    }

    #[test]
    fn timers_remain_until_replaced() {
        let mut queue = WorkQueue::default();
        let wakes = [wake(None, 20), wake(Some(1), 5), wake(Some(2), 10), wake(Some(2), 15)];
        queue.set_alarms(A, &Scope::Service, &wakes);
        assert_eq!(queue.next_alarm(), Some(secs(5)));
        assert_eq!(queue.take(secs(4)), BTreeMap::new());
        assert_eq!(queue.take(secs(12)), BTreeMap::from([(A, slots(&[1, 2]))]));

        queue.set_alarms(A, &slots(&[1]), &[]);
        assert_eq!(queue.take(secs(12)), BTreeMap::from([(A, slots(&[2]))]));
        queue.set_alarms(A, &slots(&[2]), &[wake(Some(2), 30)]);
        assert_eq!(queue.next_alarm(), Some(secs(20)));
        assert_eq!(queue.take(secs(20)), BTreeMap::from([(A, Scope::Service)]));

        queue.set_alarms(B, &Scope::Service, &[wake(Some(1), 40)]);
        queue.set_alarms(A, &Scope::Service, &[]);
        assert_eq!(queue.next_alarm(), Some(secs(40)), "timers of other services remain");
    }
}
