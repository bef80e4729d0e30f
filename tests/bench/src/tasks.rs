//! Time to start, remove and replace tasks, and to run a job. The program of each task is `web`.

use std::time::Instant;

use anyhow::{Context, Result};
use harness::{Programs, Signal, eventually};

use crate::client::{Client, is_running, on_networks, spec_with_replicas};
use crate::results::Results;
use crate::{SwarmSize, swarm};

const RUNS: usize = 3;

pub(crate) fn start_and_remove(programs: &Programs, results: &mut Results) -> Result<()> {
    bursts(programs, results, "tasks", &[])
}

/// Like [`start_and_remove`], with each task on an overlay network.
pub(crate) fn on_overlay(programs: &Programs, results: &mut Results) -> Result<()> {
    bursts(programs, results, "overlay_tasks", &["net"])
}

/// Starts and removes services with 1 and with 100 tasks. `prefix` starts the names of the results.
fn bursts(
    programs: &Programs,
    results: &mut Results,
    prefix: &str,
    networks: &[&str],
) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    for network in networks {
        lab.node(0).ctl(&["network", "create", "-d", "overlay", network])?;
    }
    let node = lab.node(0);
    let mut client = Client::new(node)?;
    for count in [1_u32, 100] {
        let mut start_times = vec![];
        let mut cpu = vec![];
        let mut removal_times = vec![];
        for run in 0..RUNS {
            let name = format!("s{count}x{run}");
            let cpu_before = node.cpu_time()?;
            let start = Instant::now();
            client.create(on_networks(spec_with_replicas(&name, count.into()), networks))?;
            client.wait_running(&name, count.into())?;
            start_times.push(start.elapsed().as_secs_f64());
            let used = node.cpu_time()?.saturating_sub(cpu_before);
            cpu.push(used.as_secs_f64() * 1000.0 / f64::from(count));

            let start = Instant::now();
            client.remove(&name)?;
            eventually("the containers to be gone", || Ok(node.pids_of("web")?.is_empty()))?;
            removal_times.push(start.elapsed().as_secs_f64());
            client
                .wait("the tasks to be forgotten", |client| Ok(client.all_tasks()?.is_empty()))?;
        }
        results.add(&format!("{prefix}{count}.created_to_running"), "s", start_times);
        results.add(&format!("{prefix}{count}.cpu_per_task"), "ms", cpu);
        results.add(&format!("{prefix}{count}.removed"), "s", removal_times);
    }
    Ok(())
}

pub(crate) fn heal(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 2 })?;
    let mut client = Client::new(lab.node(0))?;
    client.create(spec_with_replicas("h", 3))?;
    client.wait_running("h", 3)?;
    let mut times = Vec::new();
    for run in 0..RUNS * 2 {
        let node = lab.node(run % 3);
        let victim = *node.pids_of("web")?.first().context("each node runs one")?;
        let before: Vec<String> = client.tasks("h")?.into_iter().map(|task| task.id).collect();
        let start = Instant::now();
        node.signal(victim, Signal::KILL)?;
        client.wait("the replacement", |client| {
            Ok(client.tasks("h")?.iter().any(|task| is_running(task) && !before.contains(&task.id)))
        })?;
        times.push(start.elapsed().as_secs_f64() * 1000.0);
        client.wait("all three", |client| {
            Ok(client.tasks("h")?.into_iter().filter(is_running).count() == 3)
        })?;
    }
    results.add("heal.kill_to_running", "ms", times);
    Ok(())
}

pub(crate) fn job(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    lab.load_image(&harness::image::ImageRecipe::busybox())?;
    let start = Instant::now();
    lab.node(0).try_run("service create -q --mode replicated-job --replicas 1000 --max-concurrent 20 --restart-condition none \
         busybox:1 /bin/busybox true")?;
    results.add("job1000.completed", "s", vec![start.elapsed().as_secs_f64()]);
    Ok(())
}

/// Processor time for one more task on an empty node, and on one with 500.
pub(crate) fn crowd(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let node = lab.node(0);
    let mut client = Client::new(node)?;
    let mut cpu_ms_to_start = |name: String, count| {
        let before = node.cpu_time()?;
        client.create(spec_with_replicas(&name, count))?;
        // Polling from the start would cause most of the measured processor time.
        std::thread::sleep(std::time::Duration::from_millis(150));
        client.wait_running(&name, count)?;
        Ok(node.cpu_time()?.saturating_sub(before).as_secs_f64() * 1000.0)
    };
    // Each case adds its tasks unmeasured, and then times nine more. All remain: 1 + 9 + 490 = 500.
    for (name, added_tasks) in [("first", 1), ("after500", 490)] {
        cpu_ms_to_start(name.to_owned(), added_tasks)?;
        let runs = (0..9).map(|run| cpu_ms_to_start(format!("{name}-{run}"), 1));
        results.add(&format!("crowd.{name}"), "ms", runs.collect::<Result<_>>()?);
    }
    Ok(())
}
