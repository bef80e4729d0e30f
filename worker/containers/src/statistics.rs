//! Resource usage of the containers, by slot.
//!
//! A slot is the stable position of a replica in its service, and identifies a time series: a new
//! task continues the series of its predecessor, so updates and restarts do not create new ones.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use background::blocking;
use executor::ContainerStatistics;
use runtime::Usage;
use types::TaskId;

use crate::records::ServiceSlot;
use crate::shared::Shared;

impl Shared {
    pub(crate) async fn statistics(self: &Arc<Self>) -> Vec<ContainerStatistics> {
        by_slot(&self.usage().await, &self.records.slots())
    }

    pub(crate) async fn cpu_times(self: &Arc<Self>) -> BTreeMap<TaskId, Duration> {
        let usage = self.usage().await.into_iter();
        usage.filter_map(|(id, usage)| Some((id.parse().ok()?, usage.cpu))).collect()
    }

    /// Resource usage by the name of the container, which is the ID of its task.
    async fn usage(self: &Arc<Self>) -> BTreeMap<String, Usage> {
        let shared = Arc::clone(self);
        let usage = blocking(move || shared.runtime.usage()).await;
        usage.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the resource usage of containers");
            BTreeMap::new()
        })
    }
}

fn by_slot(
    usage: &BTreeMap<String, Usage>,
    slots: &BTreeMap<TaskId, ServiceSlot>,
) -> Vec<ContainerStatistics> {
    let mut sums = BTreeMap::<&ServiceSlot, ContainerStatistics>::new();
    for (id, usage) in usage {
        // A container that is missing from `slots` is being removed.
        let slot = id.parse().ok().and_then(|task: TaskId| slots.get(&task));
        // Containers without a service belong to no series.
        let Some(slot) = slot.filter(|slot| !slot.service.is_empty()) else { continue };
        let sum = sums.entry(slot).or_default();
        sum.containers += 1;
        sum.cpu += usage.cpu;
        sum.memory_bytes += usage.memory_bytes;
        sum.processes += usage.processes;
        sum.read_bytes += usage.read_bytes;
        sum.written_bytes += usage.written_bytes;
    }
    let with_slot = |(slot, sum): (&ServiceSlot, ContainerStatistics)| ContainerStatistics {
        service: slot.service.clone(),
        slot: slot.slot,
        ..sum
    };
    sums.into_iter().map(with_slot).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_of_a_slot_are_added() {
        let slot = |service: &str, slot| ServiceSlot { service: service.to_owned(), slot };
        let tasks = [1, 2, 3, 4, 5].map(TaskId::from_number);
        // Task 4 has no service, task 5 has no slot, and `other` is no task: none of them counts.
        let slots = [slot("web", 1), slot("web", 1), slot("db", 1), slot("", 0)];
        let slots = tasks.into_iter().zip(slots).collect();
        let usage = Usage { cpu: Duration::from_secs(2), memory_bytes: 10, ..Usage::default() };
        let usages = tasks.map(|task| (task.to_string(), usage));
        let mut usages = BTreeMap::from(usages);
        usages.insert("other".to_owned(), usage);
        let found = by_slot(&usages, &slots);
        let found: Vec<_> = found
            .iter()
            .map(|row| (row.service.as_str(), row.slot, row.containers, row.cpu, row.memory_bytes))
            .collect();
        let secs = Duration::from_secs;
        assert_eq!(found, [("db", 1, 1, secs(2), 10), ("web", 1, 2, secs(4), 20)]);
    }
}
