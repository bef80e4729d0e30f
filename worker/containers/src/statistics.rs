//! Resource usage of the containers, by slot.
//!
//! A slot is the stable position of a replica in its service. The node's metrics have a time series
//! for each slot: a task continues that of its predecessor, so updates and restarts add no series.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use executor::ContainerStatistics;
use runtime::Usage;
use types::TaskId;
use types::memory::NodeMemory;

use crate::records::ServiceSlot;
use crate::shared::Shared;

impl Shared {
    pub(crate) async fn statistics(self: &Arc<Self>) -> Vec<ContainerStatistics> {
        sum_by_slot(&self.usages().await, &self.records.slots())
    }

    pub(crate) async fn cpu_times(self: &Arc<Self>) -> BTreeMap<TaskId, Duration> {
        let usages = self.usages().await;
        usages.into_iter().filter_map(|(id, usage)| Some((id.parse().ok()?, usage.cpu))).collect()
    }

    pub(crate) async fn task_memory(self: &Arc<Self>) -> BTreeMap<TaskId, u64> {
        let needed = |usage: Usage| usage.memory_bytes.saturating_sub(usage.active_file_bytes);
        let usages = self.usages().await;
        usages
            .into_iter()
            .filter_map(|(id, usage)| Some((id.parse().ok()?, needed(usage))))
            .collect()
    }

    /// `None` if it cannot be measured. Blocks.
    pub(crate) fn node_memory(&self) -> Option<NodeMemory> {
        let memory = self.runtime.memory();
        memory.inspect_err(|error| tracing::debug!(%error, "failed to measure the memory")).ok()
    }

    /// Resource usage by the name of the container. Callers skip names that are not task IDs.
    pub(crate) async fn usages(self: &Arc<Self>) -> BTreeMap<String, Usage> {
        let usage = self.blocking(|shared| shared.runtime.usage()).await;
        usage.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to read the resource usage of containers");
            BTreeMap::new()
        })
    }
}

/// Adds up the usage of the containers in each slot, of which there can be two during an update.
fn sum_by_slot(
    usages: &BTreeMap<String, Usage>,
    slots: &BTreeMap<TaskId, ServiceSlot>,
) -> Vec<ContainerStatistics> {
    let mut sums = BTreeMap::<(&str, u64), ContainerStatistics>::new();
    for (id, usage) in usages {
        // A container that is missing from `slots` is being removed.
        let known_slot = id.parse().ok().and_then(|task: TaskId| slots.get(&task));
        // Local containers have no service name, and belong to no series.
        let Some(slot) = known_slot.filter(|slot| !slot.service.is_empty()) else { continue };
        let sum = sums.entry((&slot.service, slot.slot)).or_default();
        sum.containers += 1;
        sum.cpu += usage.cpu;
        sum.memory_bytes += usage.memory_bytes;
        sum.processes += usage.processes;
        for disk in &usage.disks {
            sum.read_bytes += disk.read_bytes;
            sum.written_bytes += disk.written_bytes;
        }
    }
    let with_slot = |((service, slot), sum): ((&str, u64), ContainerStatistics)| {
        ContainerStatistics { service: service.to_owned(), slot, ..sum }
    };
    sums.into_iter().map(with_slot).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_of_a_slot_are_added() {
        let slot = |service: &str, slot| ServiceSlot {
            service: service.to_owned(),
            slot,
            service_id: None,
        };
        let tasks = [1, 2, 3, 4, 5].map(TaskId::from_number);
        // Task 4 has no service, task 5 has no slot, and `other` is no task: none of them counts.
        let task_slots = [slot("web", 1), slot("web", 1), slot("db", 1), ServiceSlot::default()];
        let slots = tasks.into_iter().zip(task_slots).collect();
        let usage = Usage { cpu: Duration::from_secs(2), memory_bytes: 10, ..Usage::default() };
        let mut usages = BTreeMap::from(tasks.map(|task| (task.to_string(), usage.clone())));
        usages.insert("other".to_owned(), usage.clone());
        let sum = |service: &str, containers: u32| ContainerStatistics {
            service: service.to_owned(),
            slot: 1,
            containers: u64::from(containers),
            cpu: usage.cpu * containers,
            memory_bytes: usage.memory_bytes * u64::from(containers),
            ..ContainerStatistics::default()
        };
        assert_eq!(sum_by_slot(&usages, &slots), [sum("db", 1), sum("web", 2)]);
    }
}
