//! Results, their targets, and the results of Docker Swarm.

use std::collections::BTreeMap;

use crate::rounds::{Rounds, is_rate};

/// The target of a result.
struct Target {
    name: &'static str,
    /// The target, in the unit of the result. A minimum for rates, otherwise a maximum.
    bound: f64,
    /// The result of Docker Swarm, if it supports the same.
    docker: Option<Docker>,
    /// Name of the result that measures the physical limit of the host.
    floor: Option<&'static str>,
}

/// Results of Docker Swarm 20.10.
struct Docker {
    /// A previous result on a comparable host.
    noted: f64,
    /// Name of the result in Docker's benchmark.
    peer: &'static str,
}

const fn target(name: &'static str, bound: f64, noted: f64, peer: &'static str) -> Target {
    Target {
        name,
        bound,
        docker: Some(Docker { noted, peer }),
        floor: None,
    }
}

/// A target without a comparison.
const fn own(name: &'static str, bound: f64) -> Target {
    Target {
        name,
        bound,
        docker: None,
        floor: None,
    }
}

impl Target {
    /// Adds a comparison with the physical limit.
    const fn above(self, floor: &'static str) -> Self {
        Self {
            floor: Some(floor),
            ..self
        }
    }
}

const TARGETS: &[Target] = &[
    target(
        "tasks100.created_to_running",
        1.5,
        12.3,
        "single.nonet.n100.create_to_all_running",
    ),
    target(
        "tasks100.cpu_per_task",
        25.0,
        220.0,
        "single.nonet.n100.create_cpu",
    ),
    target(
        "tasks100.removed",
        1.0,
        8.6,
        "single.nonet.n100.service_rm_containers_gone",
    ),
    target(
        "heal.kill_to_running",
        100.0,
        500.0,
        "heal.delay_0s.kill_to_replacement_running",
    ),
    target(
        "failover.killed",
        1.0,
        16.1,
        "failover.kill_processes.to_service_create_ok",
    ),
    target(
        "failover.silent",
        1.0,
        10.6,
        "failover.silent_poweroff.to_service_create_ok",
    ),
    target(
        "nodefail.killed",
        2.0,
        16.2,
        "nodefail.kill_processes.to_replacements_running",
    ),
    target(
        "nodefail.silent",
        6.0,
        13.0,
        "nodefail.silent_poweroff.to_replacements_running",
    ),
    target("join.worker_ready", 0.15, 0.112, "join_worker.ready"),
    target(
        "store1.create_1_client",
        1500.0,
        1167.0,
        "store.create_sequential",
    ),
    target(
        "store1.create_8_clients",
        5000.0,
        1973.0,
        "store.create_8_clients",
    ),
    target(
        "store3.create_1_client",
        500.0,
        198.0,
        "store3.create_sequential_on_leader",
    ),
    target(
        "store3.create_8_clients",
        1500.0,
        246.0,
        "store3.create_8_clients_on_leader",
    ),
    target("memory.idle_manager", 25.0, 122.0, "mem.idle_manager"),
    target("memory.tasks100", 60.0, 448.0, "mem.100_tasks_nonet"),
    target(
        "cpu.idle_manager",
        0.5,
        0.94,
        "mem.idle_manager.idle_cpu_60s",
    ),
    target(
        "cpu.idle_tasks100",
        0.5,
        2.86,
        "mem.100_tasks_nonet.idle_cpu_60s",
    ),
    target(
        "overlay_tasks100.created_to_running",
        2.5,
        20.5,
        "single.overlay_dnsrr.n100.create_to_all_running",
    ),
    target(
        "overlay_tasks100.cpu_per_task",
        40.0,
        361.0,
        "single.overlay_dnsrr.n100.create_cpu",
    ),
    own("growth.rounds10000.overhead", 5.0).above("growth.rounds5000"),
    own("start.one", 8.0).above("start.crun"),
    own("start.one.overhead", 0.0),
    own("start.containers100", 0.8),
    own("stack200.config", 30.0),
    own("stack100.created_to_running", 3.0),
    own("stack100.unchanged", 100.0),
    own("run.one", 60.0).above("run.crun"),
    own("run.start100.overhead", 20.0).above("start.containers100"),
    own("run.ps1000", 50.0),
    own("run.memory.difference", 0.0).above("run.memory_of_task"),
    own("exec.local", 15.0).above("exec.crun"),
    own("exec.local.difference", 5.0),
    own("exec.routed", 30.0),
    own("exec.idle200", 0.5),
    own("events.readers1000", 5.0),
    own("job1000.completed", 8.0),
    own("cp.rate_to_cp.tls", 0.5).above("cp.tls"),
    own("cp.memory", 20.0),
    own("docker.ping", 20_000.0),
    target("docker.services1000", 3.0, 9.6, "store.service_ls_1000_api"),
    own("docker.tasks_of_service", 0.3),
    own("docker.create_to_grpc.create", 0.9).above("grpc.create"),
    own("docker.run", 80.0),
    own("docker.logs", 500.0),
    own("docker.logs_memory", 10.0),
    own("docker.waiting200", 30.0),
    own("docker.idle_memory", 3.0),
    own("attach.one", 5.0),
    target("overlay.tcp", 10.7, 10.7, "datapath.overlay.tcp1").above("vxlan.tcp"),
    own("encrypted.tcp", 3.0).above("underlay.tcp"),
    own("encrypted.tcp_to_boringtun.tcp", 3.0).above("boringtun.tcp"),
    own("endpoint.usable_everywhere", 100.0),
    own("silent_node.out_of_rotation", 1.5),
    target(
        "silent_node.known_down",
        11.0,
        11.9,
        "nodefail.silent_poweroff.to_node_down",
    ),
    own("balancer.load_10000", 0.5),
    own("balancer.change_backend", 2.0),
    own("balancer.change_count", 2.0),
    own("dns.answers", 50_000.0),
    own("dns.p99", 1.0),
    own("memory.datapath100", 6.0),
    own("scrape1000.time", 50.0),
    own("unpack.gzip.overhead", 20.0).above("tar.gzip"),
    own("unpack.zstd.overhead", 20.0).above("tar.zstd"),
    own("pull.image.overhead", 10.0).above("pull.floor"),
    own("pull.memory", 40.0),
    own("peer_pull.cpu.overhead", 20.0).above("pull.cpu"),
    own("build.unchanged", 0.02),
    own("build.files10000", 1.0),
    own("build.one_changed", 0.3),
    own("build.file500.overhead", 30.0).above("build.file500.floor"),
    own("build.stages3", 3.3),
    own("build.runs_elsewhere", 0.5),
    own("buildkit.unchanged_to_build.unchanged", 3.0),
    own("buildkit.files10000_to_build.files10000", 3.0),
    own("buildkit.one_changed_to_build.one_changed", 3.0),
    own("buildkit.file500_to_build.file500", 3.0),
    own("logs.rate", 500.0).above("logs.floor"),
    own("logs.memory", 10.0),
    own("nodes10000.place_1x100000", 60_000.0),
    own("nodes10000.place_1000x100", 60_000.0),
    own("nodes10000.place_10000x1", 60_000.0),
    own("nodes10000.task_fails", 0.3),
    own("nodes10000.node_lost", 20.0),
    own("nodes10000.node_joins", 0.05),
    own("nodes10000.label", 0.1),
    own("nodes10000.report_in_batch", 0.02),
    own("nodes10000.report", 0.1),
    own("nodes10000.memory", 800.0),
    own("nodes10000.encode", 2.0),
    own("nodes10000.decode", 2.0),
    own("nodes10000.first_plans", 0.5),
    own("nodes10000.longest_plan", 50.0),
    own("agents1000.tasks20000", 20.0),
    own("tasks300000.failover", 1.0),
    own("tasks300000.new_leaders", 1.0),
    own("reads.missing", 0.0),
    own("cpu.idle_swarm", 5.0),
    own("backup.large", 2.0),
    own("restore.large", 5.0),
    own("upgrade.write_gap", 100.0),
    own("upgrade.failed_writes", 0.0),
];

/// All results so far.
#[derive(Default)]
pub(crate) struct Results {
    ours: BTreeMap<String, (f64, String)>,
    peer: BTreeMap<String, (f64, String)>,
    /// Names of our results in the current round.
    fresh: Vec<String>,
    rounds: Rounds,
}

impl Results {
    /// Adds several runs of one benchmark. The result is the median, with minimum and maximum.
    pub(crate) fn add(&mut self, name: &str, unit: &str, mut runs: Vec<f64>) {
        if runs.is_empty() {
            return;
        }
        runs.sort_by(f64::total_cmp);
        let median = runs[runs.len() / 2];
        println!("{name}: {median:.4} {unit}");
        if runs.len() > 1 {
            println!("{name}.min: {:.4} {unit}", runs[0]);
            println!("{name}.max: {:.4} {unit}", runs[runs.len() - 1]);
        }
        self.ours.insert(name.to_owned(), (median, unit.to_owned()));
        self.fresh.push(name.to_owned());
    }

    /// Adds the ratio of two results.
    pub(crate) fn ratio(&mut self, name: &str, to: &str) {
        let value = |of: &str| self.ours.get(of).map(|(value, _)| *value);
        if let (Some(value), Some(to_value)) = (value(name), value(to)) {
            self.add(&format!("{name}_to_{to}"), "times", vec![value / to_value]);
        }
    }

    /// Adds the time relative to that of the same work elsewhere, which should be small.
    pub(crate) fn overhead(&mut self, name: &str, floor: &str) {
        let value = |of: &str| self.ours.get(of).map(|(value, _)| *value);
        if let (Some(value), Some(floor_value)) = (value(name), value(floor)) {
            let overhead = 100.0 * (value / floor_value - 1.0);
            self.add(&format!("{name}.overhead"), "%", vec![overhead]);
        }
    }

    /// Adds the difference to the result of the same work elsewhere.
    pub(crate) fn difference(&mut self, name: &str, floor: &str) {
        let value = |of: &str| self.ours.get(of).cloned();
        if let (Some((value, unit)), Some((floor_value, _))) = (value(name), value(floor)) {
            self.add(
                &format!("{name}.difference"),
                &unit,
                vec![value - floor_value],
            );
        }
    }

    /// Adds a line of Docker's benchmark: `name: value unit`.
    pub(crate) fn add_peer(&mut self, line: &str) {
        let Some((name, rest)) = line.split_once(": ") else {
            return;
        };
        let mut words = rest.split(' ');
        if let Some(value) = words.next().and_then(|word| word.parse().ok()) {
            println!("docker.{line}");
            let unit = words.next().unwrap_or("").to_owned();
            self.peer.insert(name.to_owned(), (value, unit));
        }
    }

    /// Pairs a result of this round with that of the same work in Docker.
    pub(crate) fn pair(&mut self, name: &str, docker: &str) {
        if let (Some((value, unit)), Some((docker, _))) =
            (self.ours.get(name), self.ours.get(docker))
        {
            self.rounds.add(name, unit, *value, *docker);
        }
    }

    /// Pairs our new results with those of Docker.
    pub(crate) fn end_round(&mut self) {
        for name in std::mem::take(&mut self.fresh) {
            if let Some(target) = TARGETS.iter().find(|it| it.name == name)
                && let Some((value, unit)) = self.ours.get(&name)
                && let Some(docker) = self.docker(target, unit)
            {
                self.rounds.add(target.name, unit, *value, docker);
            }
        }
    }

    /// Prints all targets and results to standard error, and ratios as results.
    pub(crate) fn summary(&self) {
        eprintln!(
            "# {:<30} {:>10} {:>12} {:>12}",
            "result", "measured", "target", "Docker"
        );
        for target in TARGETS {
            let Some((value, unit)) = self.ours.get(target.name) else {
                continue;
            };
            let is_rate = is_rate(unit);
            let kept = if is_rate {
                *value >= target.bound
            } else {
                *value <= target.bound
            };
            let measured = self.docker(target, unit);
            let noted = target.docker.as_ref().map(|docker| docker.noted);
            let docker = match (measured, noted) {
                (Some(value), _) => format!("{value:>12.3} {unit} (this run)"),
                (None, Some(value)) => format!("{value:>12.3} {unit} (noted)"),
                (None, None) => format!("{:>12} {unit}", "-"),
            };
            let relation = if is_rate { '\u{2265}' } else { '\u{2264}' };
            let verdict = if kept { "" } else { "  MISSED" };
            let floor = target.floor.and_then(|name| {
                let (value, unit) = self.ours.get(name)?;
                Some(format!("  ({name} {value:.3} {unit})"))
            });
            let floor = floor.unwrap_or_default();
            eprintln!(
                "# {:<30} {value:>10.3} {relation}{:>11} {docker}{floor}{verdict}",
                target.name, target.bound
            );
            if let Some(docker) = measured {
                let ratio = if is_rate {
                    value / docker
                } else {
                    docker / value
                };
                println!("ratio.{}: {ratio:.2} times_better", target.name);
            }
        }
        self.rounds.summary();
    }

    /// Docker's result of this run in our unit. Its names end in `.median`, its CPU time is the
    /// total of 100 tasks, and its memory has several parts.
    fn docker(&self, target: &Target, unit: &str) -> Option<f64> {
        let peer = target.docker.as_ref()?.peer;
        let result = |name: String| self.peer.get(&name).map(|(value, _)| *value);
        if unit == "MiB" {
            // Resident memory of the daemons and proportional memory of other processes, as for our
            // own results.
            let parts = [
                "dockerd.rss_sum",
                "containerd.rss_sum",
                "shim.pss_sum",
                "task.pss_sum",
            ];
            return parts
                .iter()
                .map(|part| result(format!("{peer}.{part}")))
                .sum();
        }
        let median = result(format!("{peer}.median"));
        let value = median.or_else(|| result(peer.to_owned()))?;
        Some(match (target.name, unit) {
            ("tasks100.cpu_per_task" | "overlay_tasks100.cpu_per_task", _) => value * 10.0,
            ("docker.services1000", _) => value,
            (_, "ms") => value * 1000.0,
            _ => value,
        })
    }
}
