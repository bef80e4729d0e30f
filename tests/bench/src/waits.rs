//! All that a user waits for: the commands of the first help, the pages of the dashboard, and the
//! lists and inspections of Docker's API. Each is timed in a small swarm, and in one with ten times
//! the stacks, services, volumes, snapshots, history and logs.
//!
//! The results of `swarmctl stack ls` in the large swarm are `large.stack_ls`, `large.stack_ls.cpu`
//! for the processor time of the client and all daemons, and `large.stack_ls.ssh`.

mod laptop;
mod projects;
mod table;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use harness::backups::Storage;
use harness::browser::Browser;
use harness::clients::Client;
use harness::dashboard::Dashboard;
use harness::docker::Docker;
use harness::{Lab, Node, Programs, busybox, dockerd, words};

use self::laptop::Laptop;
use self::projects::Size;
use self::table::{API_CALLS, PAGES, READS, WRITES};
use crate::delay::round_trips;
use crate::docker::connection::Connection;
use crate::results::{Results, measure_ms, milliseconds};
use crate::rounds::median;
use crate::{SwarmSize, busybox_swarm};

const SWARM: SwarmSize = SwarmSize { managers: 1, workers: 2 };
const RUNS: usize = 5;
const READ_MS_MAX: f64 = 200.0;
const ROUND_TRIPS_MAX: f64 = 3.0;
const CPU_GROWTH_MAX: f64 = 12.0;

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    for size in Size::BOTH {
        let lab = busybox_swarm(programs, SWARM)?;
        let laptop = Laptop::new(&lab)?;
        fill(&lab, &laptop, size)?;
        time_commands(&lab, &laptop, size, results)?;
        time_api(lab.node(0), size, |name, runs| results.add(name, "ms", runs))?;
        time_pages(&lab, size, results)?;
    }
    for (line, _) in READS {
        let name = label(line);
        let [small, large] = Size::BOTH.map(|size| format!("{}.{name}", size.name));
        results.require(&large, READ_MS_MAX);
        results.require(&format!("{large}.ssh"), ROUND_TRIPS_MAX);
        results.add_ratio(&format!("{large}.cpu"), &format!("{small}.cpu"));
        results.require(&format!("{large}.cpu_to_{small}.cpu"), CPU_GROWTH_MAX);
    }
    for page in PAGES {
        results.require(&format!("large.page_{}", label(page)), READ_MS_MAX);
    }
    Ok(())
}

/// Deploys the projects. The first one also gets a history and snapshots.
fn fill(lab: &Lab, laptop: &Laptop<'_>, size: Size) -> Result<()> {
    let storage = Storage::in_directory(lab)?.context("restic is missing")?;
    // The lab has no DNS server, for which `doctor` would wait.
    let hosts =
        (0..size.stacks()).map(|stack| format!("{} app{stack}.test\n", lab.node(0).address()));
    std::fs::write(lab.node(0).own_etc()?.join("hosts"), String::from_iter(hosts))?;
    for stack in 0..size.stacks() {
        projects::write(&laptop.dir(stack), size, 0)?;
        harness::run(
            laptop.local(&format!("deploy -q --detach app{stack}")).current_dir(laptop.dir(stack)),
        )?;
    }
    storage.set_up(lab)?;
    for version in 1..=size.factor {
        projects::write(&laptop.dir(0), size, version)?;
        harness::run(&mut laptop.local("deploy -q"))?;
        harness::run(&mut laptop.local("backup run app0_db"))?;
    }
    let last = format!("app{}_web", size.stacks() - 1);
    lab.wait_running(&last, 1);
    Ok(())
}

fn time_commands(lab: &Lab, laptop: &Laptop<'_>, size: Size, results: &mut Results) -> Result<()> {
    results.add(
        &format!("{}.ssh_true", size.name),
        "round trips",
        vec![round_trips(|| laptop.ssh_true())?],
    );
    for (line, _) in READS {
        let name = format!("{}.{}", size.name, label(line));
        let before = used_cpu(lab)?;
        let runs = repeat(|| finish(&mut laptop.local(line)))?;
        let cpu = used_cpu(lab)?.saturating_sub(before) / RUNS as u32;
        results.add(&name, "ms", vec![median_of(runs)]);
        results.add(&format!("{name}.cpu"), "ms", vec![milliseconds(cpu)]);
        if size.factor > 1 {
            let trips = round_trips(|| finish(&mut laptop.remote(line)))?;
            results.add(&format!("{name}.ssh"), "round trips", vec![trips]);
        }
    }
    for lines in WRITES {
        let name = format!("{}.{}", size.name, label(lines[0]));
        let run_all = |command: &dyn Fn(&str) -> Command| {
            lines.iter().try_for_each(|line| harness::run(&mut command(line)).map(drop))
        };
        results.add(&name, "ms", vec![median_of(repeat(|| run_all(&|line| laptop.local(line)))?)]);
        if size.factor > 1 {
            let trips = round_trips(|| run_all(&|line| laptop.remote(line)))?;
            results.add(&format!("{name}.ssh"), "round trips", vec![trips]);
        }
    }
    Ok(())
}

/// The processor time of the daemons, and of the commands that have ended.
fn used_cpu(lab: &Lab) -> Result<Duration> {
    let daemons: Result<Duration> =
        lab.nodes().iter().map(|node| Ok(node.daemon_cgroup().cpu_times()?.total)).sum();
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    // After the name, the times of the children are the fields 14 and 15, in hundredths of a second.
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    let ticks: Result<u64, _> = fields.skip(13).take(2).map(str::parse::<u64>).sum();
    Ok(daemons? + Duration::from_millis(10 * ticks?))
}

/// Runs a command that only reads. Those that report findings may exit with 1.
fn finish(command: &mut Command) -> Result<()> {
    let output = command.output()?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success() || !output.stdout.is_empty(), "{command:?}: {errors}");
    Ok(())
}

fn time_api(node: &Node, size: Size, mut add: impl FnMut(&str, Vec<f64>)) -> Result<()> {
    let mut connection = Connection::new(node)?;
    for target in API_CALLS {
        let runs = repeat(|| connection.get(target))?;
        add(&format!("{}.api_{}", size.name, label(target)), vec![median_of(runs)]);
    }
    Ok(())
}

/// Times each page from the start of its loading until the browser has received its live updates.
fn time_pages(lab: &Lab, size: Size, results: &mut Results) -> Result<()> {
    let extra_ca = None;
    let browser = Browser::start(lab, extra_ca)?;
    let dashboard = Dashboard::of_socket(lab, &browser, &lab.node(0).socket())?;
    let node = lab.node(0).try_run("node inspect -f {{.ID}} n2")?;
    for page in PAGES {
        let runs = repeat(|| dashboard.open(&page.replace("NODE", node.trim())))?;
        results.add(&format!("{}.page_{}", size.name, label(page)), "ms", vec![median_of(runs)]);
    }
    Ok(())
}

/// Times what Docker does too, with the same stacks, and an unchanged `docker compose up`.
pub(crate) fn with_docker(programs: &Programs, results: &mut Results) -> Result<()> {
    for size in Size::BOTH {
        let lab = crate::peer::swarm::create(programs, SWARM)?;
        for node in lab.nodes() {
            let mut files = tar::Builder::new(vec![]);
            files.append_path_with_name(busybox::PROGRAM, "bin/busybox")?;
            dockerd::import(node, "busybox:1", &files.into_inner()?, &[])?;
        }
        let docker = Docker::with(lab.node(0), Client::Cli29, &[Client::Compose]);
        let docker = docker.context("Docker's CLI is missing")?;
        let deploy =
            |stack| format!("stack deploy -c compose.yaml --resolve-image never app{stack}");
        projects::write(docker.dir(), size, 0)?;
        (0..size.stacks()).try_for_each(|stack| docker.run(&words(&deploy(stack))).map(drop))?;
        crate::client::wait("the tasks", || {
            Ok(crate::peer::swarm::running_tasks(lab.node(0))?.len() == size.services())
        })?;
        for (line, same) in READS.iter().filter(|(_, same)| !same.is_empty()) {
            let runs = repeat(|| docker.run(&words(same)))?;
            results.add_peer(&format!("{}.{}", size.name, label(line)), "ms", runs);
        }
        time_api(lab.node(0), size, |name, runs| results.add_peer(name, "ms", runs))?;
        let up = words("compose -p local up -d");
        docker.run(&up)?;
        results.add_peer(&format!("{}.deploy", size.name), "ms", repeat(|| docker.run(&up))?);
    }
    Ok(())
}

fn repeat<T>(mut work: impl FnMut() -> Result<T>) -> Result<Vec<f64>> {
    (0..RUNS).map(|_| measure_ms(&mut work)).collect()
}

fn median_of(mut runs: Vec<f64>) -> f64 {
    runs.sort_by(f64::total_cmp);
    median(&runs)
}

/// The words of a command or a path, as a part of a result's name.
fn label(text: &str) -> String {
    let parts = text.split(|symbol: char| !symbol.is_ascii_alphanumeric());
    Vec::from_iter(parts.filter(|part| !part.is_empty())).join("_")
}
