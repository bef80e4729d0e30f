//! Results, their targets, and the results of the *peer*, which is Docker Swarm.
//!
//! Our results that start with `docker.` concern our implementation of Docker's API. Names with
//! `_to_`, `.overhead` and `.difference` are derived from two others, see [`Results::add_ratio`].

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::comparisons::Comparisons;
use crate::rounds::{Rounds, is_larger_better, median};

struct Target {
    name: &'static str,
    /// The target, in the unit of the result. A minimum for rates, otherwise a maximum.
    bound: f64,
    /// Name of a result that the summary prints next to this one. It does not affect the verdict.
    reference: Option<&'static str>,
}

const fn target(name: &'static str, bound: f64) -> Target {
    Target { name, bound, reference: None }
}

impl Target {
    const fn with_reference(self, reference: &'static str) -> Self {
        Self { reference: Some(reference), ..self }
    }
}

const TARGETS: &[Target] = &[
    target("tasks100.removed", 1.0),
    target("heal.kill_to_running", 100.0),
    target("failover.killed", 1.0),
    target("failover.silent", 1.0),
    target("nodefail.killed", 2.0),
    target("nodefail.silent", 6.0),
    target("join.worker_ready", 0.15),
    target("store3.create_1_client", 500.0),
    target("store3.create_8_clients", 1500.0),
    target("cpu.idle_manager", 0.5),
    target("cpu.tasks100", 0.5),
    target("overlay_tasks100.created_to_running", 2.5),
    target("overlay_tasks100.cpu_per_task", 40.0),
    target("growth.rounds10000.overhead", 5.0).with_reference("growth.rounds5000"),
    target("start.one", 8.0).with_reference("start.crun"),
    target("start.one.overhead", 0.0),
    target("start.containers100", 0.8),
    target("releases.switch", 250.0).with_reference("releases.command"),
    target("releases.rollback", 250.0).with_reference("releases.command"),
    target("releases.growth", 8.0),
    target("releases.nodes1000.autoscaling", 5.0),
    target("routes.memory_idle", 10.0),
    target("routes.memory_per_connection", 64.0),
    target("routes.new_among1000", 250.0),
    target("routes.lost_node_delay", 2.0),
    target("routes.rollback_by_errors", 5.0),
    target("routes.shadow_p99.overhead", 10.0).with_reference("routes.stable_p99"),
    target("swarm-proxy.wrk_to_caddy.wrk", 1.0),
    target("swarm-proxy.wrk_to_traefik.wrk", 1.0),
    target("swarm-proxy.h2load_to_caddy.h2load", 1.0),
    target("swarm-proxy.h2load_to_traefik.h2load", 1.0),
    target("swarm-proxy.password.wrk_to_nginx.password.wrk", 1.0),
    target("swarm-proxy.password.h2load_to_nginx.password.h2load", 1.0),
    target("swarm-proxy.bcrypt.wrk_to_nginx.bcrypt.wrk", 1.0),
    target("swarm-proxy.bcrypt.h2load_to_nginx.bcrypt.h2load", 1.0),
    target("dashboard.overview", 1.0),
    target("dashboard.change", 1.0),
    target("dashboard.manager_open.difference", 1.0).with_reference("dashboard.manager_closed"),
    target("dashboard.flood.longest_frame", 250.0).with_reference("dashboard.flood.lines"),
    target("dashboard.flood.growth", 5.0),
    target("stack200.config", 30.0),
    target("stack100.created_to_running", 3.0),
    target("stack100.unchanged", 100.0),
    target("edit.served", 2.5).with_reference("edit.floor"),
    target("edit.failed", 0.0),
    target("saving.release.difference", 0.5).with_reference("saving.none"),
    target("saving.large.cp_to_saving.large.next", 5.0),
    target("saving.large.space", 5.0),
    target("saving.pause", 2.0),
    target("address.power_cut", 3.0),
    target("address.reboot_all", 1.0),
    target("members.lost_leader.difference", 2.0).with_reference("members.plain.lost_leader"),
    target("members.update.difference", 2.0).with_reference("members.plain.update"),
    target("members.reboots.difference", 2.0).with_reference("members.plain.reboots"),
    target("run.start100.overhead", 20.0).with_reference("start.containers100"),
    target("run.ps1000", 50.0),
    target("run.memory.difference", 0.0).with_reference("run.memory_of_task"),
    target("exec.local", 15.0).with_reference("exec.crun"),
    target("exec.local.difference", 5.0),
    target("exec.routed", 30.0),
    target("exec.idle200", 0.5),
    target("events.readers1000", 5.0),
    target("cp.memory", 20.0),
    target("volumes.large.move.overhead", 0.0).with_reference("volumes.large.tar"),
    target("volumes.small.move.overhead", 0.0).with_reference("volumes.small.tar"),
    target("volumes.large.memory", 30.0),
    target("volumes.small.memory", 30.0),
    target("volumes.large.downtime", 2.0),
    target("volumes.small.downtime", 2.0),
    target("docker.ping", 20_000.0),
    target("docker.services1000", 3.0),
    target("docker.tasks_of_service", 0.3),
    target("docker.create_to_grpc.create", 0.9).with_reference("grpc.create"),
    target("docker.waiting200", 30.0),
    target("docker.idle_memory", 3.0),
    target("attach.one", 5.0),
    target("endpoint.usable_everywhere", 100.0),
    target("silent_node.out_of_rotation", 1.5),
    target("silent_node.known_down", 11.0),
    target("balancer.load_10000", 0.5),
    target("balancer.change_backend", 2.0),
    target("balancer.change_count", 2.0),
    target("dns.answers", 50_000.0),
    target("dns.p99", 1.0),
    target("memory.datapath100", 6.0),
    target("scrape1000.time", 50.0),
    target("unpack.gzip.overhead", 20.0).with_reference("tar.gzip"),
    target("unpack.zstd.overhead", 20.0).with_reference("tar.zstd"),
    target("pull.image.overhead", 10.0).with_reference("pull.floor"),
    target("pull.memory", 40.0),
    target("peer_pull.cpu.overhead", 20.0).with_reference("pull.cpu"),
    target("build.unchanged", 0.02),
    target("build.files10000", 1.0),
    target("build.stages3", 3.3),
    target("buildkit.unchanged_to_build.unchanged", 3.0),
    target("buildkit.files10000_to_build.files10000", 3.0),
    target("buildkit.file500_to_build.file500", 3.0),
    target("logs.rate", 500.0).with_reference("logs.floor"),
    target("logs.memory", 10.0),
    target("nodes10000.place_1x100000", 60_000.0),
    target("nodes10000.place_1000x100", 60_000.0),
    target("nodes10000.place_10000x1", 60_000.0),
    target("nodes10000.task_fails", 0.3),
    target("nodes10000.node_lost", 20.0),
    target("nodes10000.node_joins", 0.05),
    target("nodes10000.label", 0.1),
    target("nodes10000.report_in_batch", 0.02),
    target("nodes10000.report", 0.1),
    target("nodes10000.memory", 800.0),
    target("nodes10000.encode", 2.0),
    target("nodes10000.decode", 2.0),
    target("nodes10000.first_plans", 0.5),
    target("nodes10000.longest_plan", 50.0),
    target("agents1000.tasks20000", 20.0),
    target("tasks300000.failover", 1.0),
    target("tasks300000.new_leaders", 1.0),
    target("reads.missing", 0.0),
    target("backup.large", 2.0),
    target("restore.large", 5.0),
    target("upgrade.write_gap", 100.0),
    target("upgrade.failed_writes", 0.0),
    target("fleet.three_machines", 60.0),
    target("fleet.upgrade_per_node", 30.0),
    target("fleet.broken_release_gone", 150.0),
    target("fleet.failed_requests", 0.0),
    target("fleet.node_ls", 3.0).with_reference("fleet.ssh_true"),
    target("fleet.exec", 3.0).with_reference("fleet.ssh_true"),
    target("fleet.completion", 3.0).with_reference("fleet.ssh_true"),
    target("fleet.overview", 6.0).with_reference("fleet.ssh_true"),
    target("fleet.deploy", 6.0).with_reference("fleet.ssh_true"),
    target("fleet.lost_manager", 5.0),
    target("fleet.relay_takeover", 2.0),
    target("fleet.false_failures", 0.0),
    target("backups.first.overhead", 30.0),
    target("backups.pause.overhead", -80.0), // At most a fifth of restic's time.
    target("backups.restore.difference", 2.0),
    target("log.lost_node", 100.0),
    target("log.all_machines", 300.0),
    target("log.restore.difference", 5.0),
    target("backups.xfs.pause", 0.5),
    target("backups.xfs.space", 5.0),
    target("backups.btrfs.pause", 0.5),
    target("backups.btrfs.space", 5.0),
];

pub(crate) fn milliseconds(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

pub(crate) fn measure_seconds<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let start = Instant::now();
    work().map(|_| start.elapsed().as_secs_f64())
}

pub(crate) fn measure_ms<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    Ok(measure_seconds(work)? * 1000.0)
}

#[derive(Default)]
pub(crate) struct Results {
    /// The latest median and the unit of each of our results, by name.
    ours: BTreeMap<String, (f64, String)>,
    /// The results of the peer, in the units of ours.
    peer: BTreeMap<String, f64>,
    /// Names of our results in the current round, which is one repetition of a measurement.
    round_names: Vec<String>,
    /// Our results and the peer's from the same rounds, side by side.
    rounds: Rounds,
    /// All results, for the few main comparisons.
    comparisons: Comparisons,
}

impl Results {
    /// Adds and prints the median of several runs, with their range. Does nothing without runs.
    pub(crate) fn add(&mut self, name: &str, unit: &str, mut runs: Vec<f64>) {
        runs.sort_by(f64::total_cmp);
        let Some(&max) = runs.last() else { return };
        let value = median(&runs);
        println!("{name}: {value:.4} {unit}");
        if runs.len() > 1 {
            println!("{name}.min: {:.4} {unit}", runs[0]);
            println!("{name}.max: {max:.4} {unit}");
        }
        self.ours.insert(name.to_owned(), (value, unit.to_owned()));
        self.round_names.push(name.to_owned());
        self.comparisons.add(name.to_owned(), unit, value);
        self.comparisons.add(format!("{name}.max"), unit, max);
    }

    /// The values of two results. One can be missing, because its benchmark was skipped or failed.
    fn both_values(&self, name: &str, base: &str) -> Option<(f64, f64)> {
        Some((self.ours.get(name)?.0, self.ours.get(base)?.0))
    }

    /// Reports a result that exceeds its target. Targets with fixed names are in [`TARGETS`].
    pub(crate) fn require(&self, name: &str, max: f64) {
        if let Some((value, unit)) = self.ours.get(name).filter(|(value, _)| *value > max) {
            eprintln!("# {name} {value:.1} {unit}, target {max}  MISSED");
        }
    }

    /// Adds `NAME_to_BASE`: the result `name` divided by the result `base`.
    pub(crate) fn add_ratio(&mut self, name: &str, base: &str) {
        let Some((value, base_value)) = self.both_values(name, base) else { return };
        self.add(&format!("{name}_to_{base}"), "times", vec![value / base_value]);
    }

    /// Adds `NAME.overhead`: by how many percent the result `name` exceeds the result `base`.
    pub(crate) fn add_overhead(&mut self, name: &str, base: &str) {
        let Some((value, base_value)) = self.both_values(name, base) else { return };
        self.add(&format!("{name}.overhead"), "%", vec![100.0 * (value / base_value - 1.0)]);
    }

    /// Adds `NAME.difference`: the result `name` minus the result `base`.
    pub(crate) fn add_difference(&mut self, name: &str, base: &str) {
        let Some((value, base_value)) = self.both_values(name, base) else { return };
        let (_, unit) = self.ours[name].clone();
        self.add(&format!("{name}.difference"), &unit, vec![value - base_value]);
    }

    /// Adds several runs of the same benchmark with Docker. The result is the median.
    pub(crate) fn add_peer(&mut self, name: &str, unit: &str, mut runs: Vec<f64>) {
        runs.sort_by(f64::total_cmp);
        if !runs.is_empty() {
            let value = median(&runs);
            println!("docker.{name}: {value:.4} {unit}");
            self.peer.insert(name.to_owned(), value);
            self.comparisons.add(format!("peer.{name}"), unit, value);
        }
    }

    /// Like [`Self::end_round`], for a result of Docker that is stored among ours.
    pub(crate) fn pair_with_docker(&mut self, name: &str, docker_name: &str) {
        let Some((value, docker)) = self.both_values(name, docker_name) else { return };
        let (_, unit) = &self.ours[name];
        self.rounds.add(name, unit, value, docker);
    }

    /// Records each result of this round for comparison with Docker's result of the same name.
    pub(crate) fn end_round(&mut self) {
        for name in std::mem::take(&mut self.round_names) {
            if let Some((value, unit)) = self.ours.get(&name)
                && let Some(docker) = self.peer.get(&name)
            {
                self.rounds.add(&name, unit, *value, *docker);
            }
        }
    }

    /// Prints the targets and results to standard error, and ratios to Docker to standard output.
    pub(crate) fn print_summary(&self) {
        eprintln!("# {:<30} {:>10} {:>12} {:>12}", "result", "measured", "target", "Docker");
        for target in TARGETS {
            let Some((value, unit)) = self.ours.get(target.name) else { continue };
            let is_minimum = is_larger_better(unit);
            let is_met = if is_minimum { *value >= target.bound } else { *value <= target.bound };
            let peer_value = self.peer.get(target.name);
            let theirs = peer_value.map_or("-".to_owned(), |value| format!("{value:.3}"));
            let relation = if is_minimum { '\u{2265}' } else { '\u{2264}' }; // `>=` or `<=`.
            let verdict = if is_met { "" } else { "  MISSED" };
            let describe = |name: &str| {
                let (value, unit) = self.ours.get(name)?;
                Some(format!("  ({name} {value:.3} {unit})"))
            };
            let reference = target.reference.and_then(describe).unwrap_or_default();
            eprintln!(
                "# {:<30} {value:>10.3} {relation}{:>11} {theirs:>12} {unit}{reference}{verdict}",
                target.name, target.bound
            );
            if let Some(docker) = peer_value {
                let ratio = if is_minimum { value / docker } else { docker / value };
                println!("ratio.{}: {ratio:.2} times_better", target.name);
            }
        }
        self.rounds.print_summary();
        self.comparisons.print_summary();
    }
}
