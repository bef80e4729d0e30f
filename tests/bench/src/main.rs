//! Benchmarks of speed and memory with real daemons, next to the results of Docker Swarm.
//!
//! Prints `name: value unit` to standard output, one result per line, and progress to standard
//! error. Missed targets are reported, but do not change the exit code.

use std::num::NonZeroUsize;

use anyhow::{Context as _, Result, bail};
use harness::{Lab, LabOptions, Programs};

mod attach;
mod balancer;
mod build;
mod buildkit;
mod client;
mod crun;
mod docker;
mod events;
mod exec;
mod failures;
mod growth;
mod images;
mod large;
mod logs;
mod memory;
mod names;
mod peer;
mod propagation;
mod recovery;
mod results;
mod rounds;
mod run;
mod scale;
mod scrape;
mod sessions;
mod stacks;
mod start;
mod tasks;
mod throughput;
mod tls;
mod transfer;
mod upgrade;
mod writes;

use results::Results;

/// A benchmark: its name on the command line, and the corresponding tests of Docker's benchmark.
struct Measurement {
    name: &'static str,
    peer_tests: &'static [&'static str],
    run: fn(&Programs, &mut Results) -> Result<()>,
}

const MEASUREMENTS: &[Measurement] = &[
    Measurement {
        name: "scale",
        peer_tests: &[],
        run: scale::planners,
    },
    Measurement {
        name: "tasks",
        peer_tests: &["single"],
        run: tasks::start_and_remove,
    },
    Measurement {
        name: "heal",
        peer_tests: &["heal"],
        run: tasks::heal,
    },
    Measurement {
        name: "failover",
        peer_tests: &["failover"],
        run: failures::leader,
    },
    Measurement {
        name: "nodefail",
        peer_tests: &["nodefail"],
        run: failures::worker,
    },
    Measurement {
        name: "join",
        peer_tests: &["init"],
        run: failures::join,
    },
    Measurement {
        name: "store",
        peer_tests: &["store"],
        run: writes::one_manager,
    },
    Measurement {
        name: "store3",
        peer_tests: &["store3"],
        run: writes::three_managers,
    },
    Measurement {
        name: "memory",
        peer_tests: &["mem"],
        run: memory::idle_and_loaded,
    },
    Measurement {
        name: "growth",
        peer_tests: &[],
        run: growth::many_rounds,
    },
    Measurement {
        name: "overlay_tasks",
        peer_tests: &["net"],
        run: tasks::on_overlay,
    },
    Measurement {
        name: "start",
        peer_tests: &[],
        run: start::containers,
    },
    Measurement {
        name: "run",
        peer_tests: &[],
        run: run::containers,
    },
    Measurement {
        name: "stacks",
        peer_tests: &[],
        run: stacks::deploy,
    },
    Measurement {
        name: "exec",
        peer_tests: &[],
        run: exec::commands,
    },
    Measurement {
        name: "events",
        peer_tests: &[],
        run: events::readers_and_job,
    },
    Measurement {
        name: "docker",
        peer_tests: &["store"],
        run: docker::api,
    },
    Measurement {
        name: "attach",
        peer_tests: &[],
        run: attach::one_container,
    },
    Measurement {
        name: "throughput",
        peer_tests: &["overlay"],
        run: throughput::between_nodes,
    },
    Measurement {
        name: "endpoint",
        peer_tests: &[],
        run: propagation::new_endpoint,
    },
    Measurement {
        name: "silent",
        peer_tests: &[],
        run: propagation::dead_node,
    },
    Measurement {
        name: "names",
        peer_tests: &[],
        run: names::responses,
    },
    Measurement {
        name: "unpack",
        peer_tests: &[],
        run: images::unpack,
    },
    Measurement {
        name: "pull",
        peer_tests: &[],
        run: images::pull,
    },
    Measurement {
        name: "build",
        peer_tests: &[],
        run: build::images,
    },
    Measurement {
        name: "logs",
        peer_tests: &[],
        run: logs::one_gigabyte,
    },
    Measurement {
        name: "scrape",
        peer_tests: &[],
        run: scrape::many_containers,
    },
    Measurement {
        name: "balancer",
        peer_tests: &[],
        run: balancer::load_and_change,
    },
    Measurement {
        name: "recovery",
        peer_tests: &[],
        run: recovery::large_swarm,
    },
    Measurement {
        name: "sessions",
        peer_tests: &[],
        run: sessions::dispatcher,
    },
    Measurement {
        name: "agents",
        peer_tests: &[],
        run: large::agents,
    },
    Measurement {
        name: "large",
        peer_tests: &[],
        run: large::failover,
    },
    Measurement {
        name: "reads",
        peer_tests: &[],
        run: large::reads,
    },
    Measurement {
        name: "idle",
        peer_tests: &[],
        run: memory::idle_swarm,
    },
    Measurement {
        name: "upgrade",
        peer_tests: &[],
        run: upgrade::rolling_restart,
    },
];

/// Repeats each measurement, alternating with Docker's.
const ROUNDS: &str = "--rounds=";

fn main() -> Result<()> {
    let (mut peer, mut rounds) = (false, 1);
    let mut names = Vec::new();
    for word in std::env::args().skip(1) {
        match word.as_str() {
            "--peer" => peer = true,
            flag if flag.starts_with(ROUNDS) => {
                let number = flag[ROUNDS.len()..].parse::<NonZeroUsize>();
                rounds = number.context("--rounds must be a number from 1")?.get();
            }
            name if MEASUREMENTS.iter().any(|m| m.name == name) => names.push(word),
            other => {
                let known: Vec<&str> = MEASUREMENTS.iter().map(|m| m.name).collect();
                bail!(
                    "unknown measurement {other:?}: known are {}, --peer and --rounds=N",
                    known.join(", ")
                );
            }
        }
    }
    let programs = Programs::find()?;
    let mut results = Results::default();
    let mut broken = Vec::new();
    for measurement in MEASUREMENTS.iter().flat_map(|it| vec![it; rounds]) {
        if !names.is_empty() && !names.iter().any(|name| name == measurement.name) {
            continue;
        }
        eprintln!("# {}", measurement.name);
        if let Err(error) = (measurement.run)(&programs, &mut results) {
            eprintln!("# {} failed: {error:#}", measurement.name);
            broken.push(measurement.name);
        }
        if peer && !measurement.peer_tests.is_empty() {
            peer::run(measurement.peer_tests, &mut results)?;
        }
        if peer && measurement.name == "build" {
            buildkit::compare(&programs, &mut results)?;
        }
        results.end_round();
    }
    results.summary();
    if !broken.is_empty() {
        bail!("not measured: {}", broken.join(", "));
    }
    Ok(())
}

/// Creates a swarm with the example image on all nodes.
fn swarm(programs: &Programs, managers: usize, workers: usize) -> Result<Lab> {
    swarm_with(programs, managers, workers, &[])
}

/// Like above, with additional daemon options.
fn swarm_with(
    programs: &Programs,
    managers: usize,
    workers: usize,
    daemon_args: &[&str],
) -> Result<Lab> {
    let mut lab = Lab::new(LabOptions {
        daemon_args: daemon_args.iter().map(|arg| String::from(*arg)).collect(),
        ..LabOptions::new(programs.clone())
    })?;
    lab.form_swarm(managers, workers)?;
    lab.load_example("1")?;
    Ok(lab)
}
