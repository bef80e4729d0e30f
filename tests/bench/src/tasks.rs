//! Time and processor time to start, remove and replace tasks, and to run a job. Except in the job,
//! the program of each task is `web`.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use harness::{Programs, Signal, eventually};

use crate::client::{Client, is_running, on_networks, spec_with_replicas};
use crate::results::{Results, measure_seconds, milliseconds};
use crate::{SwarmSize, swarm};

const RUNS: usize = 3;

pub(crate) fn start_and_remove(programs: &Programs, results: &mut Results) -> Result<()> {
    bursts(programs, results, "tasks", &[])
}

/// Like [`start_and_remove`], with each task on an overlay network.
pub(crate) fn on_overlay(programs: &Programs, results: &mut Results) -> Result<()> {
    bursts(programs, results, "overlay_tasks", &["net"])
}

/// Starts and removes services with 1 and with 100 tasks. `case` starts the names of the results.
fn bursts(programs: &Programs, results: &mut Results, case: &str, networks: &[&str]) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let node = lab.node(0);
    for network in networks {
        node.ctl(&["network", "create", "-d", "overlay", network])?;
    }
    let mut client = Client::new(node)?;
    for count in [1_u32, 100] {
        let mut start_times = vec![];
        let mut cpu_ms_per_task = vec![];
        let mut kernel_ms_per_task = vec![];
        let mut removal_times = vec![];
        for run in 0..RUNS {
            let name = format!("s{count}x{run}");
            let before = node.cgroup().cpu_times()?;
            let start = Instant::now();
            client.create(on_networks(spec_with_replicas(&name, count.into()), networks))?;
            client.wait_running(&name, count.into())?;
            start_times.push(start.elapsed().as_secs_f64());
            let after = node.cgroup().cpu_times()?;
            let used = after.total.saturating_sub(before.total);
            cpu_ms_per_task.push(milliseconds(used) / f64::from(count));
            let kernel = after.kernel.saturating_sub(before.kernel);
            let user = after.user.saturating_sub(before.user);
            let kernel_share = kernel.div_duration_f64(kernel + user);
            kernel_ms_per_task.push(milliseconds(used) * kernel_share / f64::from(count));

            let start = Instant::now();
            client.remove(&name)?;
            eventually("the containers to be gone", || Ok(node.pids_of("web")?.is_empty()))?;
            removal_times.push(start.elapsed().as_secs_f64());
            client
                .wait("the tasks to be forgotten", |client| Ok(client.all_tasks()?.is_empty()))?;
        }
        results.add(&format!("{case}{count}.created_to_running"), "s", start_times);
        results.add(&format!("{case}{count}.cpu_per_task"), "ms", cpu_ms_per_task);
        results.add(&format!("{case}{count}.kernel_per_task"), "ms", kernel_ms_per_task);
        results.add(&format!("{case}{count}.removed"), "s", removal_times);
    }
    Ok(())
}

/// Measures the time from killing a task until its replacement runs, twice on each of three nodes.
pub(crate) fn heal(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 2 })?;
    let mut client = Client::new(lab.node(0))?;
    let service = "h";
    let node_count = lab.nodes().len();
    client.create(spec_with_replicas(service, node_count as u64))?;
    client.wait_running(service, node_count as u64)?;
    let mut times = Vec::new();
    for node in lab.nodes().iter().cycle().take(2 * node_count) {
        let victim = *node.pids_of("web")?.first().context("each node runs one")?;
        let before: Vec<String> = client.tasks(service)?.into_iter().map(|task| task.id).collect();
        let start = Instant::now();
        node.signal(victim, Signal::KILL)?;
        client.wait("the replacement", |client| {
            let mut running = client.tasks(service)?.into_iter().filter(is_running);
            Ok(running.any(|task| !before.contains(&task.id)))
        })?;
        times.push(milliseconds(start.elapsed()));
        client.wait("all three", |client| {
            Ok(client.tasks(service)?.into_iter().filter(is_running).count() == node_count)
        })?;
    }
    results.add("heal.kill_to_running", "ms", times);
    Ok(())
}

/// Measures the time until a job has completed 1,000 tasks that exit at once.
pub(crate) fn job(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    lab.load_image(&harness::image::ImageRecipe::busybox())?;
    let create = "service create -q --mode replicated-job --replicas 1000 --max-concurrent 20 \
                  --restart-condition none busybox:1 /bin/busybox true";
    results.add("job1000.completed", "s", vec![measure_seconds(|| lab.node(0).try_run(create))?]);
    Ok(())
}

/// Processor time for one more task on an empty node, and on one with 500.
pub(crate) fn crowd(programs: &Programs, results: &mut Results) -> Result<()> {
    const TIMED_TASKS: u64 = 9;
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let node = lab.node(0);
    let mut client = Client::new(node)?;
    let mut cpu_ms_to_start = |name: String, count| {
        let before = node.cpu_time()?;
        client.create(spec_with_replicas(&name, count))?;
        // A task usually starts within this time. Polling meanwhile would dominate the result.
        std::thread::sleep(Duration::from_millis(150));
        client.wait_running(&name, count)?;
        Ok(milliseconds(node.cpu_time()?.saturating_sub(before)))
    };
    // Each case adds its tasks unmeasured, and then times further ones. All of them keep running.
    for (name, added_tasks) in [("first", 1), ("after500", 500 - 1 - TIMED_TASKS)] {
        cpu_ms_to_start(name.to_owned(), added_tasks)?;
        let runs = (0..TIMED_TASKS).map(|run| cpu_ms_to_start(format!("{name}-{run}"), 1));
        results.add(&format!("crowd.{name}"), "ms", runs.collect::<Result<_>>()?);
    }
    Ok(())
}
