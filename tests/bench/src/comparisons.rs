//! The main results, each next to a peer or the physical floor from the same run.

use std::collections::BTreeMap;

use Bound::{Better, Within};

use crate::rounds::is_rate;

/// The measurements that produce the results in [`COMPARISONS`]. They run by default.
pub(crate) const MEASUREMENTS: &str =
    "tasks commands job crowd memory idle store throughput cp build fanout";

#[derive(Clone, Copy)]
enum Bound {
    /// At least this many times as good as the other result.
    Better(f64),
    /// At most this many times as bad.
    Within(f64),
}

/// Our result, its bound, and the reference: the name of another result, or a fixed number in the
/// unit of ours. The names of Docker's results start with `peer.`.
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
        let Some((_, values)) = self.0.get(name) else {
            return name.parse().ok();
        };
        Some(values[if name.ends_with("max") { values.len() - 1 } else { values.len() / 2 }])
    }

    /// Prints each comparison whose results were measured to standard error.
    pub(crate) fn summary(&self) {
        for &(name, bound, other) in COMPARISONS {
            let Some((ours, theirs)) = self.value(name).zip(self.value(other)) else {
                continue;
            };
            let (unit, _) = &self.0[name];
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
