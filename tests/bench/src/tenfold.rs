//! Real daemons and containers at a usual size, and at ten times that size. Nothing should take more
//! than ten times as long.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::browser::Browser;
use harness::dashboard::Dashboard;
use harness::site::Site;
use harness::{Lab, Programs, Signal};

use crate::client::{Client, is_running};
use crate::results::{Results, measure_seconds};
use crate::{SwarmSize, swarm};

const MANAGERS: usize = 3;
/// Each service has a route, and each stack its own network.
const SERVICES_PER_STACK: usize = 20;
const SERVICES_PER_NODE: usize = 4;
/// The largest swarm that users are expected to have: 1,000 routes and 2,000 containers.
const FULL_NODES: usize = 50;
const FULL_STACKS: usize = 50;
/// The time after a deployment in which overloaded nodes would still be declared lost.
const SETTLING_TIME: Duration = Duration::from_secs(15);
const REPLICAS: usize = 2;
const RUNS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(900);

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    [5, 50].into_iter().try_for_each(|nodes| measure_size(programs, nodes, results))
}

/// Deploys the largest swarm, and counts the tasks that were replaced although nothing has failed.
#[expect(clippy::cast_precision_loss, reason = "a few thousand are exact")]
pub(crate) fn full_swarm(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: MANAGERS, workers: FULL_NODES - MANAGERS })?;
    let deployment = measure_seconds(|| deploy_all(&lab, FULL_STACKS))?;
    results.add("routes1000.deploy", "s", vec![deployment]);
    std::thread::sleep(SETTLING_TIME);
    // The numbers of tasks only differ if the history has a task that another one has replaced.
    let created = Client::new(lab.node(0))?.all_tasks()?.len();
    let replaced = created.abs_diff(FULL_STACKS * SERVICES_PER_STACK * REPLICAS);
    results.add("routes1000.replaced", "tasks", vec![replaced as f64]);
    Ok(())
}

fn measure_size(programs: &Programs, nodes: usize, results: &mut Results) -> Result<()> {
    let stacks = nodes * SERVICES_PER_NODE / SERVICES_PER_STACK;
    let tasks = stacks * SERVICES_PER_STACK * REPLICAS;
    let mut add = |name: &str, runs| results.add(&format!("nodes{nodes}.{name}"), "s", runs);
    let mut lab = swarm(programs, SwarmSize { managers: MANAGERS, workers: nodes - MANAGERS })?;
    add("deploy", vec![measure_seconds(|| deploy_all(&lab, stacks))?]);
    // The exit code of `overview` does not matter: it also reports warnings.
    let overview = |_| measure_seconds(|| Ok(lab.node(0).ctl_command(&["overview"]).output()?));
    add("overview", (0..RUNS).map(overview).collect::<Result<_>>()?);
    add("dashboard", vec![time_dashboard(&lab, tasks)?]);

    // An upgrade replaces one daemon after the other, while the containers keep running.
    let restart = measure_seconds(|| {
        lab.nodes().iter().rev().try_for_each(|node| {
            node.stop_daemon(Signal::TERM)?;
            node.start_daemon()?;
            lab.wait_nodes_ready(nodes);
            Ok(())
        })
    })?;
    add("restart", vec![restart]);

    let lost = Client::new(lab.node(0))?.node_id(lab.node(nodes - 1).name())?;
    lab.node_mut(nodes - 1).power_off();
    add("lost_node", vec![measure_seconds(|| wait_running(&lab, tasks, &lost))?]);
    Ok(())
}

/// Deploys stacks one after the other, and waits until the proxies serve the last route.
fn deploy_all(lab: &Lab, stacks: usize) -> Result<()> {
    (0..stacks).try_for_each(|stack| deploy(lab, stack))?;
    wait_running(lab, stacks * SERVICES_PER_STACK * REPLICAS, "")?;
    let last_route = Site::http(&format!("s{}.stack{}", SERVICES_PER_STACK - 1, stacks - 1));
    last_route.wait(lab, 0..MANAGERS)
}

fn deploy(lab: &Lab, stack: usize) -> Result<()> {
    let mut compose = "services:\n".to_owned();
    for number in 0..SERVICES_PER_STACK {
        let route = format!("s{number}.stack{stack},port=8080,tls=off");
        let deploy = format!("{{replicas: {REPLICAS}, labels: {{swarm.route: '{route}'}}}}");
        writeln!(compose, "  s{number}: {{image: 'web:1', deploy: {deploy}}}")?;
    }
    let file = lab.dir().join("compose.yaml");
    std::fs::write(&file, compose)?;
    let line = format!("stack deploy -q --resolve-image never -c {} stack{stack}", file.display());
    lab.node(0).try_run(&line).map(drop)
}

/// Waits until this many tasks run on other nodes than the one with the ID `except`.
fn wait_running(lab: &Lab, count: usize, except: &str) -> Result<()> {
    let mut client = Client::new(lab.node(0))?;
    let start = Instant::now();
    loop {
        let tasks = client.all_tasks()?;
        let running =
            tasks.iter().filter(|task| is_running(task) && task.node_id != except).count();
        if running >= count {
            return Ok(());
        }
        ensure!(start.elapsed() < TIMEOUT, "{running} of {count} tasks run");
        // The pause grows with the list, so that polling costs the same at both sizes.
        std::thread::sleep(Duration::from_micros(500) * u32::try_from(count)?);
    }
}

fn time_dashboard(lab: &Lab, tasks: usize) -> Result<f64> {
    let extra_ca = None;
    let browser = Browser::start(lab, extra_ca)?;
    let dashboard = Dashboard::of_socket(lab, &browser, &lab.node(0).socket())?;
    measure_seconds(|| {
        dashboard.open("")?;
        browser.wait_text(&format!("{tasks} tasks running"))
    })
}
