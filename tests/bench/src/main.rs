//! Measurements of speed and memory with real daemons, next to the *peer*, which is Docker's engine
//! or another product. Also creates the swarms that most measurements use.
//!
//! Prints `name: value unit` to standard output, one result per line, and progress to standard
//! error. Missed targets are reported, but do not change the exit code.

use std::num::NonZeroUsize;

use anyhow::{Context as _, Result, bail};
use harness::image::ImageRecipe;
use harness::{Lab, LabOptions, Programs};

mod address;
mod attach;
mod backups;
mod balancer;
mod build;
mod buildkit;
mod client;
mod commands;
mod comparisons;
mod crun;
mod dashboard;
mod delay;
mod docker;
mod edit;
mod events;
mod exec;
mod failures;
mod fleet;
mod fleet_latency;
mod growth;
mod idle;
mod images;
mod large;
mod log;
mod logs;
mod members;
mod memory;
mod mesh;
mod names;
mod peer;
mod ports;
mod propagation;
mod recovery;
mod releases;
mod results;
mod rounds;
mod routes;
mod run;
mod saving;
mod scale;
mod scrape;
mod sessions;
mod simulated;
mod stacks;
mod start;
mod tasks;
mod tenfold;
mod throughput;
mod tls;
mod transfer;
mod upgrade;
mod volumes;
mod waits;
mod writes;

use results::Results;

type Measure = fn(&Programs, &mut Results) -> Result<()>;

/// A measurement, which its name selects on the command line.
struct Measurement {
    name: &'static str,
    /// Measures the same work with the peer, if `--peer` is given.
    peer: Option<Measure>,
    run: Measure,
}

const MEASUREMENTS: &[Measurement] = &[
    Measurement { name: "scale", peer: None, run: scale::planners },
    Measurement { name: "tasks", peer: Some(peer::tasks), run: tasks::start_and_remove },
    Measurement { name: "heal", peer: Some(peer::heal), run: tasks::heal },
    Measurement { name: "failover", peer: Some(peer::failover), run: failures::leader },
    Measurement { name: "nodefail", peer: Some(peer::nodefail), run: failures::worker },
    Measurement { name: "join", peer: Some(peer::join), run: failures::join },
    Measurement { name: "store", peer: Some(peer::one_manager), run: writes::one_manager },
    Measurement { name: "store3", peer: Some(peer::three_managers), run: writes::three_managers },
    Measurement { name: "memory", peer: Some(peer::memory), run: memory::idle_and_loaded },
    Measurement { name: "growth", peer: None, run: growth::measure_leaks },
    Measurement { name: "overlay_tasks", peer: Some(peer::overlay_tasks), run: tasks::on_overlay },
    Measurement { name: "start", peer: None, run: start::containers },
    Measurement { name: "run", peer: None, run: run::measure_containers },
    Measurement { name: "stacks", peer: None, run: stacks::config_and_deploy },
    Measurement { name: "edit", peer: Some(edit::with_docker), run: edit::measure },
    Measurement { name: "saving", peer: None, run: saving::measure },
    Measurement { name: "address", peer: None, run: address::measure },
    Measurement { name: "members", peer: None, run: members::measure },
    Measurement { name: "exec", peer: None, run: exec::measure_exec },
    Measurement { name: "volumes", peer: None, run: volumes::moves },
    Measurement { name: "releases", peer: None, run: releases::measure },
    Measurement {
        name: "routes",
        peer: Some(routes::load::with_caddy_and_traefik),
        run: routes::measure,
    },
    Measurement {
        name: "proxy",
        peer: Some(routes::load::options::with_nginx),
        run: routes::load::with_nginx_and_haproxy,
    },
    Measurement { name: "connections", peer: None, run: routes::load::crowds::measure },
    Measurement { name: "waits", peer: Some(waits::with_docker), run: waits::measure },
    Measurement { name: "tenfold", peer: None, run: tenfold::measure },
    Measurement { name: "full", peer: None, run: tenfold::full_swarm },
    Measurement { name: "dashboard", peer: None, run: dashboard::all },
    Measurement { name: "events", peer: None, run: events::many_readers },
    Measurement { name: "docker", peer: Some(peer::service_list), run: docker::measure_api },
    Measurement { name: "attach", peer: None, run: attach::measure_connections },
    Measurement { name: "throughput", peer: Some(peer::throughput), run: throughput::overlay },
    Measurement { name: "encrypted", peer: None, run: mesh::measure },
    Measurement { name: "ports", peer: None, run: ports::measure },
    Measurement { name: "job", peer: None, run: tasks::job },
    Measurement { name: "crowd", peer: None, run: tasks::crowd },
    Measurement { name: "cp", peer: None, run: exec::measure_copies },
    Measurement { name: "commands", peer: Some(commands::with_docker), run: commands::with_swarmd },
    Measurement { name: "endpoint", peer: None, run: propagation::new_endpoint },
    Measurement { name: "silent", peer: None, run: propagation::failed_node },
    Measurement { name: "names", peer: None, run: names::measure_queries },
    Measurement { name: "unpack", peer: None, run: images::unpack },
    Measurement { name: "pull", peer: None, run: images::pull },
    Measurement { name: "build", peer: Some(buildkit::compare), run: build::measure_builds },
    Measurement { name: "logs", peer: None, run: logs::one_gigabyte },
    Measurement { name: "scrape", peer: None, run: scrape::many_containers },
    Measurement { name: "balancer", peer: None, run: balancer::load_and_change },
    Measurement { name: "recovery", peer: None, run: recovery::large_swarm },
    Measurement { name: "sessions", peer: None, run: sessions::dispatcher },
    Measurement { name: "agents", peer: None, run: large::agents },
    Measurement { name: "large", peer: None, run: large::failover },
    Measurement { name: "reads", peer: None, run: large::reads },
    Measurement { name: "idle", peer: Some(peer::idle), run: idle::measure },
    Measurement { name: "fanout", peer: None, run: sessions::fanout },
    Measurement { name: "upgrade", peer: None, run: upgrade::rolling_restart },
    Measurement { name: "fleet", peer: None, run: fleet::measure },
    Measurement { name: "backups", peer: None, run: backups::measure },
    Measurement { name: "log", peer: None, run: log::measure },
    Measurement { name: "log_uploads", peer: None, run: log::uploads },
];

fn main() -> Result<()> {
    let mut with_peer = false;
    let mut rounds = 1;
    let mut names = Vec::new();
    for arg in std::env::args().skip(1) {
        let known_names = MEASUREMENTS.iter().map(|measurement| measurement.name);
        if arg == "--peer" {
            with_peer = true;
        } else if arg == "--all" {
            names.extend(known_names);
        } else if let Some(number) = arg.strip_prefix("--rounds=") {
            // Repeats each measurement. With `--peer`, ours and the peer's alternate.
            rounds =
                number.parse::<NonZeroUsize>().context("--rounds must be a number from 1")?.get();
        } else if let Some(name) = known_names.clone().find(|name| *name == arg) {
            names.push(name);
        } else {
            let known = known_names.collect::<Vec<_>>().join(", ");
            bail!("unknown measurement {arg:?}: known are {known}, --all, --peer and --rounds=N");
        }
    }
    if names.is_empty() {
        names.extend(comparisons::DEFAULT_NAMES.split(' '));
    }
    let programs = Programs::find()?;
    let mut results = Results::default();
    let mut failed = Vec::new();
    let selected = MEASUREMENTS.iter().filter(|measurement| names.contains(&measurement.name));
    for measurement in selected.flat_map(|measurement| std::iter::repeat_n(measurement, rounds)) {
        eprintln!("# {}", measurement.name);
        if let Err(error) = (measurement.run)(&programs, &mut results) {
            eprintln!("# {} failed: {error:#}", measurement.name);
            failed.push(measurement.name);
        }
        if with_peer && let Some(measure) = measurement.peer {
            measure(&programs, &mut results).context("failed to measure the peer")?;
        }
        results.end_round();
    }
    results.print_summary();
    if !failed.is_empty() {
        bail!("not measured: {}", failed.join(", "));
    }
    Ok(())
}

/// The numbers of nodes in a swarm. The managers have the lowest indexes.
#[derive(Clone, Copy)]
struct SwarmSize {
    managers: usize,
    workers: usize,
}

/// Creates a swarm with the example image `web:1` on all nodes.
fn swarm(programs: &Programs, size: SwarmSize) -> Result<Lab> {
    swarm_with(programs, size, &[])
}

/// Like [`swarm`], but its overlay networks are not encrypted.
fn plain_swarm(programs: &Programs, size: SwarmSize) -> Result<Lab> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.form_swarm_with(size.managers, size.workers, &[harness::lab::NO_ENCRYPTION])?;
    lab.load_example("1")?;
    Ok(lab)
}

/// Creates a swarm with only the image `busybox:1` on all nodes.
fn busybox_swarm(programs: &Programs, size: SwarmSize) -> Result<Lab> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.form_swarm(size.managers, size.workers)?;
    lab.load_image(&ImageRecipe::busybox())?;
    Ok(lab)
}

fn swarm_with(programs: &Programs, size: SwarmSize, daemon_args: &[&str]) -> Result<Lab> {
    let mut lab = Lab::new(LabOptions {
        daemon_args: daemon_args.iter().map(|arg| String::from(*arg)).collect(),
        ..LabOptions::new(programs.clone())
    })?;
    lab.form_swarm(size.managers, size.workers)?;
    lab.load_example("1")?;
    Ok(lab)
}
