//! Blue-green deployments and autoscaling: the time until all nodes switch to another version, the
//! time until a service grows, and the processor time of the leader.

mod leader;

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::calls::{Conversation, whoami};
use harness::{Lab, Programs, TIMEOUT, eventually};

use crate::client::{Client, is_running};
use crate::results::{Results, milliseconds};
use crate::{SwarmSize, swarm};

const RUNS: u32 = 5;
/// Longer than the time for which autoscaling ignores the load of new tasks.
const WARM_UP: Duration = Duration::from_secs(32);
/// Long enough for the previous run's high load to leave the average that autoscaling uses.
const COOL_DOWN: Duration = Duration::from_secs(10);
const REQUEST_PERIOD: Duration = Duration::from_millis(100);
const PORT: u16 = 8080;
/// The processor time for which each request keeps a task busy. At ten requests per second, the low
/// value stays below the autoscaling target of 0.1 cores, and the high one is far above it.
const LOW_BUSY_MS: u64 = 8;
const HIGH_BUSY_MS: u64 = 32;
const REPLICAS_MAX: u32 = 8;

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 3, workers: 2 })?;
    measure_switches(&lab, results)?;
    measure_growth(&lab, results)?;
    drop(lab); // Its daemons must not compete with the simulated swarm for processors.
    leader::measure_autoscaling_cost(results)
}

/// Measures the time from a command until the published port of each node serves the other version.
fn measure_switches(lab: &Lab, results: &mut Results) -> Result<()> {
    let ctl = |line: &str| lab.node(0).try_run(line);
    let switch_ms = |line: &str, version: &str| {
        let start = Instant::now();
        ctl(line)?;
        lab.outside(|| {
            for node in lab.nodes() {
                while whoami(SocketAddr::new(node.address(), PORT))?.version != version {
                    ensure!(start.elapsed() < TIMEOUT, "{} does not switch", node.name());
                    std::thread::sleep(Duration::from_millis(1));
                }
            }
            Ok(milliseconds(start.elapsed()))
        })
    };
    // With one replica, the promotion starts no further task, which would add to the measured time.
    ctl(&format!("service create -q --name web --publish {PORT}:{PORT} --no-resolve-image web:1"))?;
    let mut command_times = vec![];
    let mut switch_times = vec![];
    let mut rollback_times = vec![];
    for _ in 0..RUNS {
        // Starts a blue-green deployment: version 2 gets no traffic until it is promoted.
        ctl("service update -q --env-add VERSION=2 --update-steps 0%,100% web")?;
        // An update that switches nothing shows the cost of the command itself.
        command_times.push(switch_ms("service update -d web", "1")?);
        switch_times.push(switch_ms("service promote -d web", "2")?);
        rollback_times.push(switch_ms("service rollback -d web", "1")?);
    }
    results.add("releases.command", "ms", command_times);
    results.add("releases.switch", "ms", switch_times);
    results.add("releases.rollback", "ms", rollback_times);
    Ok(())
}

/// Measures the time from a fourfold rise of the load until autoscaling has started another task of
/// the service that [`measure_switches`] has created.
fn measure_growth(lab: &Lab, results: &mut Results) -> Result<()> {
    let set_max_replicas = |max: u32| {
        lab.node(0).try_run(&format!("service update -d --autoscale max={max},cpu=0.1 web"))
    };
    let address = SocketAddr::new(lab.node(0).address(), PORT);
    // Processor time that each request causes. Zero ends the load.
    let busy_ms = AtomicU64::new(LOW_BUSY_MS);
    let load = || {
        while let request_ms @ 1.. = busy_ms.load(Ordering::Relaxed) {
            let start = Instant::now();
            Conversation::with(address)?.last(&format!("GET /busy/{request_ms}"))?;
            std::thread::sleep(REQUEST_PERIOD.saturating_sub(start.elapsed()));
        }
        Ok(())
    };
    let measure_run = |run: u32| {
        busy_ms.store(LOW_BUSY_MS, Ordering::Relaxed);
        set_max_replicas(1)?; // Scales back to one task.
        // The delay varies, so that the load rises at different points of the agents' report cycle.
        let offset = run * Duration::from_millis(400);
        std::thread::sleep(if run == 0 { WARM_UP } else { COOL_DOWN + offset });
        set_max_replicas(REPLICAS_MAX)?;
        let start = Instant::now();
        let mut client = Client::new(lab.node(0))?;
        busy_ms.store(HIGH_BUSY_MS, Ordering::Relaxed);
        eventually("growth", || {
            Ok(client.tasks("web")?.into_iter().filter(is_running).count() > 1)
        })?;
        Ok(start.elapsed().as_secs_f64())
    };
    let times = std::thread::scope(|scope| {
        let load_thread = scope.spawn(|| lab.outside(load));
        let times: Result<Vec<f64>> = (0..RUNS).map(measure_run).collect();
        busy_ms.store(0, Ordering::Relaxed);
        load_thread.join().expect("the load returns its errors").and(times)
    })?;
    results.add("releases.growth", "s", times);
    Ok(())
}
