//! The main results, each next to that of Docker or to the limit of the hardware in the same run.

use std::collections::BTreeMap;

use Bound::{AtLeast, CostsAtMost};

use crate::rounds::{insert_sorted, is_larger_better, median};

/// The measurements that produce the results in [`COMPARISONS`] and the README. They run by default.
pub(crate) const DEFAULT_NAMES: &str = "tasks heal failover nodefail commands job crowd memory idle \
    store throughput encrypted cp build edit fanout proxy connections waits tenfold full";

#[derive(Clone, Copy)]
enum Bound {
    /// At least this many times as good as the reference.
    AtLeast(f64),
    /// At most this many times as bad as the reference.
    CostsAtMost(f64),
}

/// Our result, its bound, and the reference: the name of another result, or a fixed number in the
/// unit of ours. The names of Docker's results start with `peer.`. A `floor` is the result of only
/// the unavoidable work, such as hashing the file of a build.
const COMPARISONS: &[(&str, Bound, &str)] = &[
    ("overlay.tcp", AtLeast(1.0), "peer.overlay.tcp"),
    ("overlay.requests", AtLeast(1.0), "peer.overlay.requests"),
    ("overlay.requests_p99", AtLeast(1.0), "peer.overlay.requests_p99"),
    ("ports.requests", AtLeast(0.9), "ports.bypass.requests"),
    ("ports.tcp", AtLeast(1.0), "ports.bypass.tcp"),
    ("mesh.tcp", AtLeast(2.0), "wireguard-go.tcp"),
    ("mesh.round_trip", CostsAtMost(2.0), "mesh.plain.round_trip"),
    // Gigabytes per month: half of what version 0.3.0 sends.
    ("mesh.idle_worker", CostsAtMost(1.0), "5.3"),
    ("mesh.idle_follower", CostsAtMost(1.0), "6.5"),
    ("mesh.idle_leader", CostsAtMost(1.0), "9.4"),
    ("cpu.idle_swarm", CostsAtMost(2.0), "cpu.idle_swarm.floor"),
    ("cpu.idle_swarm", AtLeast(1.5), "peer.cpu.idle_swarm"),
    ("cp.rate", AtLeast(0.8), "cp.tls_between_files"), // The same copy without daemons.
    ("tasks100.cpu_per_task", CostsAtMost(1.3), "tasks100.kernel_per_task"),
    ("buildx.one_changed", AtLeast(1.0), "buildkit.one_changed"),
    ("swarm-proxy.wrk", AtLeast(1.0), "best-peer.wrk"),
    ("swarm-proxy.h2load", AtLeast(1.0), "best-peer.h2load"),
    ("swarm-proxy.wrk.cpu", AtLeast(1.0), "best-peer.wrk.cpu"),
    ("swarm-proxy.h2load.cpu", AtLeast(1.0), "best-peer.h2load.cpu"),
    ("swarm-proxy.idle", AtLeast(1.0), "haproxy.idle"),
    ("swarm-proxy.websocket", AtLeast(1.0), "haproxy.websocket"),
    ("swarm-proxy.gzip.wrk", AtLeast(1.0), "best-peer.gzip.wrk"),
    ("swarm-proxy.handshakes", AtLeast(1.0), "best-peer.handshakes"),
    ("swarm-proxy.download", AtLeast(1.0), "best-peer.download"),
    ("swarm-proxy.upload", AtLeast(1.0), "best-peer.upload"),
    ("swarm-proxy.p99", AtLeast(1.0), "best-peer.p99"),
    ("store1.create_1_client", AtLeast(1.0), "peer.store1.create_1_client"),
    ("store1.create_8_clients", AtLeast(3.0), "peer.store1.create_8_clients"),
    ("docker.run", AtLeast(5.0), "peer.docker.run"),
    ("run.one", CostsAtMost(2.0), "run.crun"),
    ("job1000.completed", CostsAtMost(13.0), "tasks100.created_to_running"),
    ("memory.idle_manager", AtLeast(4.0), "peer.memory.idle_manager"),
    ("memory.tasks100", AtLeast(11.0), "peer.memory.tasks100"),
    ("docker.logs", AtLeast(1.0), "393"), // MB/s.
    ("docker.logs", AtLeast(1.0), "peer.docker.logs"),
    ("logs.tail_of_100mb", CostsAtMost(1.2), "logs.tail_of_1mb"),
    ("build.one_changed", AtLeast(4.0), "buildkit.one_changed"),
    ("build.runs_elsewhere.max", CostsAtMost(1.0), "0.5"), // Seconds.
    ("edit.served", AtLeast(2.0), "peer.edit.served"),
    ("large.deploy", AtLeast(2.0), "peer.large.deploy"),
    ("sessions1000.network_of_all_nodes", CostsAtMost(1.0), "1000"), // Milliseconds.
    // Ten times the nodes, services and containers.
    ("nodes50.deploy", CostsAtMost(12.0), "nodes5.deploy"),
    ("nodes50.overview", CostsAtMost(10.0), "nodes5.overview"),
    ("nodes50.dashboard", CostsAtMost(10.0), "nodes5.dashboard"),
    ("nodes50.lost_node", CostsAtMost(10.0), "nodes5.lost_node"),
    ("nodes50.restart", CostsAtMost(10.0), "nodes5.restart"),
    ("routes1000.deploy", CostsAtMost(1.0), "150"), // Seconds.
];

/// The results of all rounds by name, from which the comparisons are computed.
#[derive(Default)]
pub(crate) struct Comparisons(BTreeMap<String, Samples>);

struct Samples {
    unit: String,
    sorted_values: Vec<f64>,
}

impl Comparisons {
    pub(crate) fn add(&mut self, name: String, unit: &str, value: f64) {
        let empty = Samples { unit: unit.to_owned(), sorted_values: vec![] };
        insert_sorted(&mut self.0.entry(name).or_insert(empty).sorted_values, value);
    }

    /// The median of the rounds, or their largest value if the name ends with `max`. A name that is
    /// a number yields that number.
    fn value(&self, name: &str) -> Option<f64> {
        let Some(samples) = self.0.get(name) else { return name.parse().ok() };
        let values = &samples.sorted_values;
        if name.ends_with("max") { values.last().copied() } else { Some(median(values)) }
    }

    pub(crate) fn print_summary(&self) {
        for &(name, bound, reference) in COMPARISONS {
            let Some(ours) = self.value(name) else { continue };
            let Some(theirs) = self.value(reference) else { continue };
            let unit = &self.0[name].unit;
            let gain = if is_larger_better(unit) { ours / theirs } else { theirs / ours };
            let cost = 1.0 / gain;
            let (is_met, verdict) = match bound {
                AtLeast(min) => (gain >= min, format!("{gain:.2} times as good, target {min}")),
                CostsAtMost(max) => {
                    (cost <= max, format!("{cost:.2} times the cost, target {max}"))
                }
            };
            let marker = if is_met { "" } else { "  MISSED" };
            eprintln!("# {name} {ours:.3}, {reference} {theirs:.3} {unit}: {verdict}{marker}");
        }
    }
}
