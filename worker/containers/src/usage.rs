//! The history of what this machine and its services have used.
//!
//! At each full minute, the recorder reads all counters, and adds the difference from its last
//! reading to the [`UsageHistory`]. Every node does so at the same time, so a client can add the
//! samples of several nodes.

mod history;
mod machine;
mod sample;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use executor::NodeNetworks as _;
use tokio_util::sync::CancellationToken;
use types::Timestamp;
use types::usage::{MachineCounters, SAMPLE_PERIOD};

pub use self::history::UsageHistory;
use self::sample::{Reading, Sample, TaskCounters, route_counts};
use crate::ContainerExecutor;
use crate::shared::Shared;

/// The shortest period of a sample. A timer can also end just before the full minute.
const PERIOD_MIN: Duration = Duration::from_secs(5);

impl ContainerExecutor {
    pub fn usage_history(&self) -> &UsageHistory {
        &self.shared.usage_history
    }

    /// `None` if `/proc` or the disk cannot be read. Blocks.
    pub fn measure_machine(&self) -> Option<MachineCounters> {
        machine::measure(&self.shared.state_dir)
    }

    /// Adds a sample to the history each minute, until `stop`.
    #[boxed::future]
    pub async fn record_usage(&self, stop: CancellationToken) {
        let recording = async {
            let mut earlier = self.shared.read_counters().await;
            loop {
                tokio::time::sleep(time_until_sample(Timestamp::now())).await;
                let later = self.shared.read_counters().await;
                let sample = Sample::between(&earlier, &later, Timestamp::now());
                earlier = later.or_routes_of(earlier);
                self.shared.blocking(move |shared| shared.usage_history.add(&sample)).await;
            }
        };
        stop.run_until_cancelled(recording).await;
        self.shared.blocking(|shared| shared.usage_history.flush()).await;
    }
}

impl Shared {
    async fn read_counters(self: &Arc<Self>) -> Reading {
        let routes = self.networks.proxy_statistics().await.and_then(route_counts);
        let usages = self.usages().await;
        let slots = self.records.slots();
        let tasks = usages.iter().filter_map(|(id, usage)| {
            let task = id.parse().ok()?;
            let service = slots.get(&task)?.service_id?;
            Some((task, TaskCounters { service, cpu: usage.cpu, memory_bytes: usage.memory_bytes }))
        });
        let tasks: BTreeMap<_, _> = tasks.collect();
        let machine = self.blocking(|shared| machine::measure(&shared.state_dir)).await;
        Reading { at: Instant::now(), machine: machine.unwrap_or_default(), tasks, routes }
    }
}

/// The time until the next full minute that is at least [`PERIOD_MIN`] away. It is bounded, so no
/// step of the clock can stop the recorder.
fn time_until_sample(now: Timestamp) -> Duration {
    let period_nanos = SAMPLE_PERIOD.as_secs() * 1_000_000_000;
    let rest = Duration::from_nanos(period_nanos - now.0 % period_nanos);
    if rest < PERIOD_MIN { rest + SAMPLE_PERIOD } else { rest }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_are_taken_at_full_minutes() {
        for (now, expected) in [(600, 60), (601, 59), (655, 5), (659, 61)] {
            assert_eq!(time_until_sample(Timestamp::from_secs(now)).as_secs(), expected, "{now}");
        }
    }
}
