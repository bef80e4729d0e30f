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
use crate::results::Results;
use crate::{SwarmSize, swarm};

const RUNS: u32 = 5;
/// Longer than the time for which autoscaling ignores the load of new tasks.
const WARM_UP: Duration = Duration::from_secs(32);
/// Long enough for the previous run's high load to leave the average that autoscaling uses.
const COOL_DOWN: Duration = Duration::from_secs(10);
const REQUEST_PERIOD: Duration = Duration::from_millis(100);

pub(crate) fn all(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 3, workers: 2 })?;
    switches(&lab, results)?;
    growth(&lab, results)?;
    drop(lab);
    leader::cost(results)
}

/// Measures the time from a command until the published port of each node serves the other version.
fn switches(lab: &Lab, results: &mut Results) -> Result<()> {
    let ctl = |line: &str| lab.node(0).try_run(line);
    let switch = |line: &str, version: &str| {
        let start = Instant::now();
        ctl(line)?;
        lab.outside(|| {
            for node in lab.nodes() {
                while whoami(SocketAddr::new(node.address(), 8080))?.version != version {
                    ensure!(start.elapsed() < TIMEOUT, "{} does not switch", node.name());
                    std::thread::sleep(Duration::from_millis(1));
                }
            }
            Ok(start.elapsed().as_secs_f64() * 1e3)
        })
    };
    // With one replica, the promotion starts no further task, which would add to the measured time.
    ctl("service create -q --name web --publish 8080:8080 --no-resolve-image web:1")?;
    let mut command_times = vec![];
    let mut switches = vec![];
    let mut rollbacks = vec![];
    for _ in 0..RUNS {
        ctl("service update -q --env-add VERSION=2 --update-steps 0%,100% web")?;
        // An update that switches nothing shows the cost of the command itself.
        command_times.push(switch("service update -d web", "1")?);
        switches.push(switch("service promote -d web", "2")?);
        rollbacks.push(switch("service rollback -d web", "1")?);
    }
    results.add("releases.command", "ms", command_times);
    results.add("releases.switch", "ms", switches);
    results.add("releases.rollback", "ms", rollbacks);
    Ok(())
}

/// Measures the time from a fourfold rise of the load until autoscaling has started another task.
fn growth(lab: &Lab, results: &mut Results) -> Result<()> {
    let set_max_replicas = |max: u32| {
        lab.node(0).try_run(&format!("service update -d --autoscale max={max},cpu=0.1 web"))
    };
    let address = SocketAddr::new(lab.node(0).address(), 8080);
    // Processor time that each request causes. Zero ends the load.
    let busy_ms = AtomicU64::new(8);
    let load = || {
        while let time @ 1.. = busy_ms.load(Ordering::Relaxed) {
            let start = Instant::now();
            Conversation::with(address)?.last(&format!("GET /busy/{time}"))?;
            std::thread::sleep(REQUEST_PERIOD.saturating_sub(start.elapsed()));
        }
        Ok(())
    };
    let measure = |run: u32| {
        busy_ms.store(8, Ordering::Relaxed);
        set_max_replicas(1)?;
        // The delay varies, so that the load rises at different points of the agents' report cycle.
        std::thread::sleep(if run == 0 { WARM_UP } else { COOL_DOWN + run * 4 * REQUEST_PERIOD });
        set_max_replicas(8)?;
        let start = Instant::now();
        let mut client = Client::new(lab.node(0))?;
        busy_ms.store(32, Ordering::Relaxed);
        eventually("growth", || {
            Ok(client.tasks("web")?.into_iter().filter(is_running).count() > 1)
        })?;
        Ok(start.elapsed().as_secs_f64())
    };
    let times = std::thread::scope(|scope| {
        let load_thread = scope.spawn(|| lab.outside(load));
        let times: Result<Vec<f64>> = (0..RUNS).map(measure).collect();
        busy_ms.store(0, Ordering::Relaxed);
        load_thread.join().expect("it does not panic").and(times)
    })?;
    results.add("releases.growth", "s", times);
    Ok(())
}
