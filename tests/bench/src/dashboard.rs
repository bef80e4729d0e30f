//! The dashboard in Chromium: with 200 nodes and 5,000 tasks, and with a flood of log lines.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use harness::browser::Browser;
use harness::dashboard::Dashboard;
use harness::image::ImageRecipe;
use harness::{Lab, Programs, words};
use serde_json::json;

use crate::results::Results;
use crate::simulated::{SimulatedSwarm, leader_cpu_percent};

const RUNS: u64 = 5;
const NODES: usize = 200;
const SERVICES: u64 = 100;
const REPLICAS: u64 = 50;
/// Resolves after the next frame has been drawn.
const NEXT_FRAME: &str = "new Promise(done => requestAnimationFrame(() => setTimeout(done)))";

pub(crate) fn all(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = crate::swarm(programs, crate::SwarmSize { managers: 1, workers: 0 })?;
    let extra_ca = None;
    let browser = Browser::start(&lab, extra_ca)?;
    browser.emulate(1600, 1000, "light")?; // The width and the height in pixels.
    // The simulated nodes use the loopback interface of the lab's hub, not that of the host.
    lab.outside(|| large_swarm(&lab, &browser, results))?;
    flood(&lab, &browser, results)
}

fn large_swarm(lab: &Lab, browser: &Browser, results: &mut Results) -> Result<()> {
    let swarm = SimulatedSwarm::start(NODES)?;
    let manager = &swarm.cluster.machines[0];
    for number in 0..SERVICES {
        swarm.worker_runtime.block_on(manager.create_service(&format!("s{number}"), REPLICAS))?;
    }
    let dashboard = Dashboard::of_socket(lab, browser, &manager.options().socket)?;
    let wait_for_running_tiles = |tasks: u64| {
        browser.evaluate(&format!(
            "(async () => {{
               do await {NEXT_FRAME};
               while (document.querySelectorAll('.tiles .good').length != {tasks})
             }})()"
        ))
    };
    wait_for_running_tiles(SERVICES * REPLICAS)?;
    let mut loads = vec![];
    let mut changes = vec![];
    for run in 1..=RUNS {
        // A change while no page is open makes the next page read the whole swarm again.
        browser.open("about:blank")?;
        std::thread::sleep(Duration::from_secs(1)); // The server notices that the page is closed.
        swarm.worker_runtime.block_on(manager.scale("s1", REPLICAS + run))?;
        let start = Instant::now();
        browser.open(&dashboard.base)?;
        browser.evaluate(NEXT_FRAME)?;
        loads.push(start.elapsed().as_secs_f64());
        // The delay varies, so that changes fall on different points of the page's polling cycle.
        std::thread::sleep(Duration::from_millis(1000 + 60 * run));
        let start = Instant::now();
        swarm.worker_runtime.block_on(manager.scale("s0", REPLICAS + run))?;
        wait_for_running_tiles(SERVICES * REPLICAS + 2 * run)?; // `s0` and `s1` have grown.
        changes.push(start.elapsed().as_secs_f64());
    }
    results.add("dashboard.overview", "s", loads);
    results.add("dashboard.change", "s", changes);
    // The manager's processor time with an open and with a closed dashboard, and the difference.
    results.add("dashboard.manager_open", "%", leader_cpu_percent()?);
    drop(dashboard);
    results.add("dashboard.manager_closed", "%", leader_cpu_percent()?);
    results.add_difference("dashboard.manager_open", "dashboard.manager_closed");
    Ok(())
}

fn flood(lab: &Lab, browser: &Browser, results: &mut Results) -> Result<()> {
    lab.load_image(&ImageRecipe::busybox())?;
    // Prints about 60,000 numbered lines per second.
    let script = "n=0; while /bin/busybox seq $n $((n + 5999)); do \
                  n=$((n + 6000)); /bin/busybox sleep 0.1; done";
    let create =
        words("service create -q --name flood --no-resolve-image busybox:1 /bin/busybox sh -c");
    lab.node(0).ctl(&[&create[..], &[script]].concat())?;
    let dashboard = Dashboard::of_socket(lab, browser, &lab.node(0).socket())?;
    dashboard.open("services/flood/logs")?;
    browser.wait("log.children.length > 1")?; // `log` is the element with this ID.
    let evaluate_number =
        |expression: &str| browser.evaluate(expression)?.as_f64().context("no number");
    let longest_frame = |seconds: u32| {
        evaluate_number(&format!(
            "(async () => {{
               let longest = 0;
               for (let end = Date.now() + {seconds} * 1000, last; (last = Date.now()) < end; ) {{
                 await {NEXT_FRAME};
                 longest = Math.max(longest, Date.now() - last);
               }}
               return longest;
             }})()"
        ))
    };
    // Counts DOM nodes, including detached ones that the page still references.
    let dom_nodes = || {
        browser.devtools("HeapProfiler.collectGarbage", &json!({}))?;
        browser.devtools("Memory.getDOMCounters", &json!({}))?["nodes"].as_f64().context("no count")
    };
    let fewest_dom_nodes =
        || (0..RUNS).try_fold(f64::MAX, |fewest, _| dom_nodes().map(|count| count.min(fewest)));
    // The text of each log line is its sequence number, which `+` converts to a number.
    let last_line = || evaluate_number("+log.lastChild.lastChild.data");
    longest_frame(5)?; // A warm-up, so that the page is full before the baseline.
    let baseline = fewest_dom_nodes()?;
    let first_line = last_line()?;
    let start = Instant::now();
    results.add("dashboard.flood.longest_frame", "ms", vec![longest_frame(30)?]);
    let line_rate = (last_line()? - first_line) / start.elapsed().as_secs_f64();
    results.add("dashboard.flood.lines", "lines/s", vec![line_rate]);
    let growth_percent = 100.0 * (fewest_dom_nodes()? / baseline - 1.0);
    results.add("dashboard.flood.growth", "%", vec![growth_percent]);
    Ok(())
}
