//! Routes: the memory of the proxy, and how soon it follows changes and failures.

pub(crate) mod load;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::authority::self_signed;
use harness::site::Site;
use harness::{Lab, Programs, TIMEOUT};

use crate::results::{Results, measure_ms, measure_seconds};

const HOST: &str = "shop.example.com";
const RUNS: usize = 5;
const IDLE_CONNECTIONS: u32 = 900;
/// The example program answers this path after 5 ms.
const SLOW_PATH: &str = "/slow/5";
const TIMED_REQUESTS: usize = 600;
/// The error rate of a candidate is only judged after this number of requests.
const REQUESTS_MIN: u32 = 100;
const EXISTING_ROUTES: u32 = 1000;

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = crate::swarm(programs, crate::SwarmSize { managers: 3, workers: 0 })?;
    let site = deploy(&lab)?;
    let baseline_mib = memory_mib(&lab, "swarm-proxy")?;
    let connections: Vec<_> =
        lab.outside(|| (0..IDLE_CONNECTIONS).map(|_| site.idle(lab.node(0).address())).collect())?;
    let added_mib = memory_mib(&lab, "swarm-proxy")? - baseline_mib;
    let kib_per_connection = added_mib * 1024.0 / f64::from(IDLE_CONNECTIONS);
    drop(connections);
    results.add("routes.memory_idle", "MiB", vec![baseline_mib]);
    results.add("routes.memory_per_connection", "KiB", vec![kib_per_connection]);
    lab.outside(|| {
        measure_hanging_shadow(&lab, &site, results)?;
        let rollbacks = (0..RUNS).map(|_| measure_rollback(&lab, &site)).collect::<Result<_>>()?;
        results.add("routes.rollback_by_errors", "s", rollbacks);
        results.add("routes.new_among1000", "ms", measure_new_routes(&lab)?);
        results.add("routes.lost_node_delay", "s", vec![measure_lost_node(&lab, &site)?]);
        Ok(())
    })
}

/// Starts a task on each node, behind a route with HTTPS.
fn deploy(lab: &Lab) -> Result<Site> {
    let site = Site::https(HOST, &self_signed(lab.dir(), "shop", &format!("DNS:{HOST}"))?)?;
    let nodes = lab.nodes().len();
    lab.node(0).try_run(&format!("secret create shop {}/shop.pem", lab.dir().display()))?;
    lab.node(0).try_run(&format!(
        "service create -q --name web --replicas {nodes} --route {HOST},port=8080,tls=secret:shop \
         --update-failure-action rollback --rollback-monitor 0s --no-resolve-image web:1"
    ))?;
    site.wait(lab, 0..nodes)?;
    Ok(site)
}

/// The proportional set size of a program on the first node, in MiB.
fn memory_mib(lab: &Lab, program: &str) -> Result<f64> {
    let kib_by_program = lab.node(0).memory_by_program()?;
    ensure!(kib_by_program.contains_key(program), "{program} is not among {kib_by_program:?}");
    Ok(kib_by_program[program] as f64 / 1024.0)
}

fn p99(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() * 99 / 100]
}

/// The duration of a request through the first node, in seconds.
fn time_get(lab: &Lab, site: &Site, path: &str) -> Result<f64> {
    measure_seconds(|| site.get(lab.node(0).address(), path, &[]))
}

/// Times requests for 5 ms of work, first alone, and then while the proxy also copies each one to a
/// new version that never answers. `service promote` starts the copying.
fn measure_hanging_shadow(lab: &Lab, site: &Site, results: &mut Results) -> Result<()> {
    let request_ms = |_| Ok(time_get(lab, site, SLOW_PATH)? * 1000.0);
    let measure_p99 = || (0..TIMED_REQUESTS).map(request_ms).collect::<Result<_>>().map(p99);
    let mut stable = vec![];
    let mut shadowed = vec![];
    for _ in 0..RUNS {
        // The new version first gets no requests, and in the second step a copy of each one.
        lab.node(0).try_run(
            "service update -q --env-add FAULT=hang --stop-grace-period 0s \
             --update-steps 0%,shadow-100% web",
        )?;
        stable.push(measure_p99()?);
        lab.node(0).try_run("service promote web")?;
        shadowed.push(measure_p99()?);
        lab.node(0).try_run("service rollback web")?;
    }
    results.add("routes.stable_p99", "ms", stable);
    results.add("routes.shadow_p99", "ms", shadowed);
    results.add_overhead("routes.shadow_p99", "routes.stable_p99");
    Ok(())
}

/// Seconds from the 100th error of a canary version until its rollback lets the old one answer.
fn measure_rollback(lab: &Lab, site: &Site) -> Result<f64> {
    lab.node(0).try_run(
        "service update -q --env-add FAULT=error --update-steps 50% --update-max-error-rate 2% web",
    )?;
    let mut errors = 0;
    let mut last_error_at = Instant::now();
    loop {
        ensure!(last_error_at.elapsed() < TIMEOUT, "no rollback");
        // With this cookie, the proxy selects the canary version for as long as it exists.
        match site.request(lab.node(0).address(), "GET /", &["Cookie: swarm-trial=0"])?.status {
            200 if errors >= REQUESTS_MIN => return Ok(last_error_at.elapsed().as_secs_f64()),
            500 if errors < REQUESTS_MIN => {
                errors += 1;
                last_error_at = Instant::now();
            }
            _ => {}
        }
        std::thread::sleep(Duration::from_millis(10));
    }
}

/// Milliseconds from the command that adds a route to 1,000 others until all nodes serve it.
fn measure_new_routes(lab: &Lab) -> Result<Vec<f64>> {
    for number in 0..EXISTING_ROUTES {
        lab.node(0).try_run(&format!(
            "service create -d --replicas 0 --route s{number},tls=off --no-resolve-image web:1"
        ))?;
    }
    let run = |number| {
        let host = format!("new{number}");
        let update = format!("service update -d --route-add {host},port=8080,tls=off web");
        measure_ms(|| {
            lab.node(0).try_run(&update)?;
            Site::http(&host).wait(lab, 0..lab.nodes().len())
        })
    };
    (0..RUNS).map(run).collect()
}

/// The seconds of the longest request after a task's node has become silent. All must succeed.
fn measure_lost_node(lab: &Lab, site: &Site) -> Result<f64> {
    let longest_of = |count: usize| {
        (0..count).try_fold(0.0, |longest, _| Ok(time_get(lab, site, SLOW_PATH)?.max(longest)))
    };
    longest_of(30)?; // A warm-up.
    lab.node(2).unplug()?;
    longest_of(TIMED_REQUESTS)
}
