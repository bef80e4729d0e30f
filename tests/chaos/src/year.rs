//! The plan and the record of a run with `--days`: a year on small machines without maintenance.
//!
//! Each day sets all clocks forward, and builds and deploys a new image. The faults happen in two
//! *seasons*, one at a time:
//!
//! ```text
//! day 1       25                                                342       365
//!     | faults |  no reboot, so that leaks add up and disks fill  | faults |
//! ```

mod plan;

use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use self::plan::{Incident, IncidentKind, Plan, Target};
use crate::history::{Span, Time, node_name};

pub const NODES: usize = 3;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Year {
    pub plan: Plan,
    /// The days that have passed. A run ends early if the swarm does not recover.
    pub days: Vec<Day>,
    /// The things that did not work although no fault was active.
    pub failures: Vec<(Time, String)>,
    pub forced_stops: Vec<ForcedStop>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Day {
    /// The time of its deployment, without a fault that follows.
    pub span: Span,
    /// One entry for each node, measured after the deployment.
    pub usage: Vec<Usage>,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Usage {
    /// As `df` shows it.
    pub disk_percent: u64,
    /// The anonymous memory of the daemon, the proxy and the datapath.
    pub memory_kib: u64,
    /// The writes to the disk during the day.
    pub written_kib: u64,
}

/// A time in which the test itself has ended containers.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum ForcedStop {
    PowerCut {
        node: usize,
        span: Span,
    },
    /// It only concerns the database.
    Restore(Span),
}

impl Year {
    /// The number of the day at this time of the run, from 1.
    pub fn day_at(&self, at: Time) -> usize {
        self.days.iter().take_while(|day| day.span.start <= at).count()
    }

    /// The values of a node on the days with these indexes, in ascending order.
    fn sorted(&self, node: usize, days: Range<usize>, value: fn(&Usage) -> u64) -> Vec<u64> {
        let mut values: Vec<u64> =
            self.days[days].iter().map(|day| value(&day.usage[node])).collect();
        values.sort_unstable();
        values
    }

    pub(crate) fn peak(&self, node: usize, days: Range<usize>, value: fn(&Usage) -> u64) -> u64 {
        self.sorted(node, days, value).pop().unwrap_or(0)
    }

    pub(crate) fn median(&self, node: usize, days: Range<usize>, value: fn(&Usage) -> u64) -> u64 {
        let values = self.sorted(node, days, value);
        values.get(values.len() / 2).copied().unwrap_or(0)
    }

    pub(crate) fn summary(&self) -> String {
        let count = self.days.len();
        let mut lines = vec![format!("{count} of {} days have passed", self.plan.days)];
        for node in 0..NODES {
            let halves = [0..count / 2, count / 2..count].map(|days| {
                format!(
                    "at most {} % of the disk, {} MiB of memory, {} KiB written a day",
                    self.peak(node, days.clone(), |usage| usage.disk_percent),
                    self.median(node, days.clone(), |usage| usage.memory_kib) >> 10,
                    self.median(node, days, |usage| usage.written_kib),
                )
            });
            lines.push(format!(
                "{}, first half:  {}",
                node_name(node),
                halves.join("\n    second half: ")
            ));
        }
        if !self.plan.shows_growth() {
            lines.push("Skipped the comparison of the halves, which needs 365 days".to_owned());
        }
        lines.join("\n")
    }

    /// All measurements, as comma-separated values.
    pub(crate) fn table(&self) -> String {
        let mut lines = vec!["day,node,disk_percent,memory_kib,written_kib\n".to_owned()];
        for (number, day) in (1..).zip(&self.days) {
            for (node, Usage { disk_percent, memory_kib, written_kib }) in
                day.usage.iter().enumerate()
            {
                let name = node_name(node);
                lines.push(format!("{number},{name},{disk_percent},{memory_kib},{written_kib}\n"));
            }
        }
        lines.concat()
    }
}
