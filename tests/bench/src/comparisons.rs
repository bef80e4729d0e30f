//! The main results, each next to that of Docker or to the limit of the hardware in the same run.

use std::collections::BTreeMap;

use Bound::{AtLeast, CostsAtMost};

use crate::rounds::is_rate;

/// The measurements that produce the results in [`COMPARISONS`]. They run by default.
pub(crate) const MEASUREMENTS: &str =
    "tasks commands job crowd memory idle store throughput cp build fanout";

#[derive(Clone, Copy)]
enum Bound {
    /// At least this many times as good as the reference.
    AtLeast(f64),
    /// At most this many times as bad as the reference.
    CostsAtMost(f64),
}

/// Our result, its bound, and the reference: the name of another result, or a fixed number in the
/// unit of ours. The names of Docker's results start with `peer.`.
const COMPARISONS: &[(&str, Bound, &str)] = &[
    ("tasks100.created_to_running", AtLeast(15.0), "peer.tasks100.created_to_running"),
    ("docker.run", AtLeast(5.0), "peer.docker.run"),
    ("run.one", CostsAtMost(2.0), "run.crun"),
    ("job1000.completed", CostsAtMost(13.0), "tasks100.created_to_running"),
    ("crowd.after500", CostsAtMost(1.2), "crowd.first"),
    ("memory.idle_manager", AtLeast(4.0), "peer.memory.idle_manager"),
    ("memory.tasks100", AtLeast(11.0), "peer.memory.tasks100"),
    ("cpu.idle_swarm", AtLeast(4.0), "peer.cpu.idle_swarm"),
    ("store1.create_1_client", CostsAtMost(1.5), "store1.floor"),
    ("store1.create_8_clients", AtLeast(5.0), "peer.store1.create_8_clients"),
    ("overlay.tcp", AtLeast(0.95), "vxlan.tcp"),
    ("cp.rate", AtLeast(0.5), "cp.tls"),
    ("docker.logs", AtLeast(1.0), "393"),
    ("docker.logs", AtLeast(1.0), "peer.docker.logs"),
    ("logs.tail_of_100mb", CostsAtMost(1.2), "logs.tail_of_1mb"),
    ("build.one_changed", AtLeast(4.0), "buildkit.one_changed"),
    ("build.file500", CostsAtMost(1.3), "build.file500.floor"),
    ("build.runs_elsewhere.max", CostsAtMost(1.0), "0.5"),
    ("sessions1000.network_of_all_nodes", CostsAtMost(1.0), "1000"),
];

/// The unit of each result and its sorted values from all rounds, by name.
#[derive(Default)]
pub(crate) struct Comparisons(BTreeMap<String, (String, Vec<f64>)>);

impl Comparisons {
    pub(crate) fn add(&mut self, name: String, unit: &str, value: f64) {
        let (_, values) = self.0.entry(name).or_insert_with(|| (unit.to_owned(), vec![]));
        values.insert(values.partition_point(|other| *other < value), value);
    }

    /// The median of the rounds, or their largest value if the name ends with `max`. A name that is
    /// a number yields that number.
    fn value(&self, name: &str) -> Option<f64> {
        let Some((_, values)) = self.0.get(name) else { return name.parse().ok() };
        Some(values[if name.ends_with("max") { values.len() - 1 } else { values.len() / 2 }])
    }

    /// Prints each comparison whose results were measured to standard error.
    pub(crate) fn summary(&self) {
        for &(name, bound, reference) in COMPARISONS {
            let Some((ours, theirs)) = self.value(name).zip(self.value(reference)) else {
                continue;
            };
            let (unit, _) = &self.0[name];
            let gain = if is_rate(unit) { ours / theirs } else { theirs / ours };
            let (is_met, verdict) = match bound {
                AtLeast(least) => {
                    (gain >= least, format!("{gain:.2} times as good, target {least}"))
                }
                CostsAtMost(most) => {
                    (1.0 / gain <= most, format!("{:.2} times the cost, target {most}", 1.0 / gain))
                }
            };
            eprintln!(
                "# {name} {ours:.3}, {reference} {theirs:.3} {unit}: {verdict}{}",
                if is_met { "" } else { "  MISSED" }
            );
        }
    }
}
