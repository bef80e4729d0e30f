//! The main results, each next to a peer or the physical floor from the same run.

use std::collections::BTreeMap;

use Bound::{Better, Within};

use crate::rounds::is_rate;

/// The measurements that they need.
pub(crate) const MEASUREMENTS: &str =
    "tasks commands job crowd memory idle store throughput cp build fanout";

#[derive(Clone, Copy)]
enum Bound {
    /// At least this many times as good as the other result.
    Better(f64),
    /// At most this many times as bad.
    Within(f64),
}

/// Docker's results start with `peer.`. A number stands for itself.
const COMPARISONS: &[(&str, Bound, &str)] = &[
    ("tasks100.created_to_running", Better(15.0), "peer.tasks100.created_to_running"),
    ("docker.run", Better(5.0), "peer.docker.run"),
    ("run.one", Within(2.0), "run.crun"),
    ("job1000.completed", Within(13.0), "tasks100.created_to_running"),
    ("crowd.after500", Within(1.2), "crowd.first"),
    ("memory.idle_manager", Better(4.0), "peer.memory.idle_manager"),
    ("memory.tasks100", Better(11.0), "peer.memory.tasks100"),
    ("cpu.idle_swarm", Better(4.0), "peer.cpu.idle_swarm"),
    ("store1.create_1_client", Within(1.5), "store1.floor"),
    ("store1.create_8_clients", Better(5.0), "peer.store1.create_8_clients"),
    ("overlay.tcp", Better(0.95), "vxlan.tcp"),
    ("cp.rate", Better(0.5), "cp.tls"),
    ("docker.logs", Better(1.0), "393"),
    ("docker.logs", Better(1.0), "peer.docker.logs"),
    ("logs.tail_of_100mb", Within(1.2), "logs.tail_of_1mb"),
    ("build.one_changed", Better(4.0), "buildkit.one_changed"),
    ("build.file500", Within(1.3), "build.file500.floor"),
    ("build.runs_elsewhere.max", Within(1.0), "0.5"),
    ("sessions1000.network_of_all_nodes", Within(1.0), "1000"),
];

/// The unit of each result, and its values in all rounds.
#[derive(Default)]
pub(crate) struct Comparisons(BTreeMap<String, (String, Vec<f64>)>);

impl Comparisons {
    pub(crate) fn add(&mut self, name: String, unit: &str, value: f64) {
        let (_, all) = self.0.entry(name).or_insert_with(|| (unit.to_owned(), vec![]));
        all.insert(all.partition_point(|other| *other < value), value);
    }

    /// The median of the rounds, or for a maximum the largest.
    fn value(&self, name: &str) -> Option<f64> {
        let Some((_, all)) = self.0.get(name) else {
            return name.parse().ok();
        };
        Some(all[if name.ends_with("max") { all.len() - 1 } else { all.len() / 2 }])
    }

    /// Prints to standard error.
    pub(crate) fn summary(&self) {
        for &(name, bound, other) in COMPARISONS {
            let Some((ours, theirs)) = self.value(name).zip(self.value(other)) else {
                continue;
            };
            let unit = &self.0[name].0;
            let gain = if is_rate(unit) { ours / theirs } else { theirs / ours };
            let (is_met, verdict) = match bound {
                Better(least) => {
                    (gain >= least, format!("{gain:.2} times as good, target {least}"))
                }
                Within(most) => {
                    (1.0 / gain <= most, format!("{:.2} times the cost, target {most}", 1.0 / gain))
                }
            };
            eprintln!(
                "# {name} {ours:.3}, {other} {theirs:.3} {unit}: {verdict}{}",
                if is_met { "" } else { "  MISSED" }
            );
        }
    }
}
