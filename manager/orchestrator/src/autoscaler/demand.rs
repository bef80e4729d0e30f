//! The replicas that a service needs so that each task has its [`Target`] load. Their number grows
//! with the recent mean load, and shrinks if even the peak of a longer *cooldown* needed fewer.

use std::collections::VecDeque;
use std::time::Duration;

use types::autoscale::Autoscale;
use types::{Timestamp, cpus};

/// Time over which the load is averaged. Older reports of nodes and proxies count as missing.
pub(super) const WINDOW: Duration = Duration::from_secs(6);

/// The load of all tasks of a service, in billionths of a CPU or of a request per second. For a
/// missing report, `least` assumes no load, and `most` the target load.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Load {
    pub(super) least: u64,
    pub(super) most: u64,
}

impl Load {
    pub(super) fn add(&mut self, other: Self) {
        self.least = self.least.saturating_add(other.least);
        self.most = self.most.saturating_add(other.most);
    }
}

/// The measurements of a service for one target.
#[derive(Debug, Default)]
pub(super) struct Demand {
    /// The time since which `peaks` is complete, and the cooldown for which it was collected.
    start: Option<(Timestamp, Duration)>,
    /// The loads within the last [`WINDOW`].
    recent: VecDeque<(Timestamp, Load)>,
    /// The means of the cooldown period that are higher than all later ones. The first entry is
    /// therefore the highest mean of the period.
    peaks: VecDeque<(Timestamp, u64)>,
}

/// The load that each task should have, in billionths of `unit`.
#[derive(Clone, Copy)]
pub(super) struct Target {
    pub(super) nano_units: u64,
    pub(super) unit: &'static str,
}

pub(super) struct Decision {
    /// Another number of replicas, with its reason.
    pub(super) change: Option<(u64, String)>,
    /// Whether the peak load of the cooldown needs more than the maximum number of replicas.
    pub(super) is_limited: bool,
}

impl Decision {
    /// Combines the decisions for two targets: the higher number of replicas wins.
    pub(super) fn larger(self, other: Self, current: u64) -> Self {
        let resulting_replicas =
            |change: &Option<(u64, String)>| change.as_ref().map_or(current, |(count, _)| *count);
        Self {
            change: std::cmp::max_by_key(self.change, other.change, resulting_replicas),
            is_limited: self.is_limited || other.is_limited,
        }
    }
}

impl Demand {
    pub(super) fn add(&mut self, load: Load, cooldown: Duration, now: Timestamp) {
        // If the cooldown has become longer, the peaks do not cover it, so the period starts again.
        let kept_start = self.start.filter(|(_, old_cooldown)| cooldown <= *old_cooldown);
        self.start = Some((kept_start.map_or(now, |(at, _)| at), cooldown));
        self.recent.retain(|(at, _)| now.since(*at) < WINDOW);
        self.recent.push_back((now, load));
        // Missing reports must cause no change, so shrinking uses `most`, and growth `least`.
        let most = self.mean().most;
        self.peaks.retain(|(at, peak)| *peak > most && now.since(*at) <= cooldown);
        self.peaks.push_back((now, most));
    }

    fn mean(&self) -> Load {
        let mut sum = Load::default();
        self.recent.iter().for_each(|(_, load)| sum.add(*load));
        let count = self.recent.len().max(1) as u64;
        Load { least: sum.least / count, most: sum.most / count }
    }

    /// Adds replicas for the mean load, and removes those that even the peak of the cooldown did
    /// not need. `may_shrink` is false during a deployment. `None` until [`WINDOW`] is covered.
    pub(super) fn decide(
        &self,
        settings: &Autoscale,
        Target { nano_units, unit }: Target,
        current: u64,
        may_shrink: bool,
        now: Timestamp,
    ) -> Option<Decision> {
        let (started_at, _) = self.start?;
        let measured_for = now.since(started_at);
        if measured_for < WINDOW {
            return None;
        }
        let mean = self.mean().least;
        let (_, peak) = *self.peaks.front()?;
        let replicas_for = |load: u64| settings.limit(load.div_ceil(nano_units));
        // A tolerance of 10% keeps small fluctuations from adding replicas.
        let exceeds = |load: u64, replicas: u64| {
            let capacity = replicas.saturating_mul(nano_units);
            load > capacity.saturating_add(capacity / 10)
        };
        let change = if exceeds(mean, current) && replicas_for(mean) > current {
            Some((replicas_for(mean), format!("{} {unit}", cpus::decimal(mean))))
        } else if may_shrink && measured_for >= settings.cooldown && replicas_for(peak) < current {
            let reason = format!("at most {} {unit} during the cooldown", cpus::decimal(peak));
            Some((replicas_for(peak), reason))
        } else {
            None
        };
        Some(Decision { change, is_limited: exceeds(peak, settings.max) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the changes of the replicas in an hour, while the load varies by up to `percent`
    /// around `nano_cpus`. A linear congruential generator supplies the noise.
    fn count_changes(nano_cpus: u64, percent: u64, mut seed: u64) -> usize {
        let settings = Autoscale::parse("max=100,cpu=0.5").unwrap();
        let mut demand = Demand::default();
        let mut changes = 0;
        let mut replicas = nano_cpus.div_ceil(settings.nano_cpus);
        let measurements_per_hour = 1800;
        for now in (0..measurements_per_hour).map(|step| Timestamp::from_secs(1000 + 2 * step)) {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let noise = (seed >> 33) % (2 * percent + 1); // The high bits are the most random.
            let used = nano_cpus / 100 * (100 - percent + noise);
            demand.add(Load { least: used, most: used }, settings.cooldown, now);
            let target = Target { nano_units: settings.nano_cpus, unit: "CPUs" };
            let may_shrink = true;
            let decision = demand.decide(&settings, target, replicas, may_shrink, now);
            if let Some((count, _)) = decision.and_then(|decision| decision.change) {
                replicas = count;
                changes += 1;
            }
        }
        changes
    }

    #[test]
    fn noise_changes_the_replicas_at_most_once_in_an_hour() {
        // Loads of 0.1 to 10 CPUs vary by 8%. As a control, 50% does cause further changes.
        for tenths in 1..=100 {
            assert!(count_changes(tenths * 100_000_000, 8, tenths) <= 1, "{tenths}");
        }
        assert!(count_changes(10_000_000_000, 50, 1) > 1);
    }
}
