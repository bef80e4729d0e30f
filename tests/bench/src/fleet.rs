//! Installations and upgrades from a client with a slow link, and workers at home.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use harness::fleet::{CRASH, Fleet};
use harness::image::WEB_PORT;
use harness::{Lab, LabOptions, Probe, Programs, eventually, http};

use crate::results::{Results, measure_seconds};
use crate::{SwarmSize, swarm};

const MACHINES: u8 = 3;
const SUBNET: &str = "10.93.0.0/24";
const ROUND_TRIP: Duration = Duration::from_millis(300);
const LOST_PERCENT: u64 = 1;
const SLOW_LINK_TIME: Duration = Duration::from_secs(120);
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(100);

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    install_and_upgrade(programs, results)?;
    relay_takeover(programs, results)?;
    false_failures(programs, results)
}

/// Limits all that the client sends, in Mbit/s.
fn limit_client(lab: &Lab, rate: u32) -> Result<()> {
    let queue = format!("qdisc replace dev br0 root tbf rate {rate}mbit burst 128kb latency 50ms");
    lab.hub().run("tc", &queue).map(drop)
}

fn install_and_upgrade(programs: &Programs, results: &mut Results) -> Result<()> {
    let fleet = Fleet::new(Lab::new(LabOptions::new(programs.clone()))?, MACHINES.into())?;
    let release = fleet.release()?;
    let later = fleet.other_release("later000", "")?;
    let broken = fleet.other_release("crashing", CRASH)?;

    limit_client(&fleet.lab, 100)?;
    let seconds = measure_seconds(|| {
        fleet.swarmctl(&format!("init ssh://root@n1 --release {}", release.display()))?;
        fleet.swarmctl(&format!(
            "node add ssh://root@n2 ssh://root@n3 --release {}",
            release.display()
        ))
    })?;
    results.add("fleet.three_machines", "s", vec![seconds]);

    let load = fleet.start_load()?;
    limit_client(&fleet.lab, 20)?;
    let seconds =
        measure_seconds(|| fleet.swarmctl(&format!("upgrade --release {}", later.display())))?;
    results.add("fleet.upgrade_per_node", "s", vec![seconds / f64::from(MACHINES)]);
    let seconds = measure_seconds(|| {
        let errors = fleet.finish(&format!("upgrade --release {}", broken.display())).errors;
        ensure!(errors.contains("it has returned to"), errors);
        Ok(())
    })?;
    results.add("fleet.broken_release_gone", "s", vec![seconds]);
    results.add("fleet.failed_requests", "requests", vec![count(load.stop()?.lost.len())]);
    crate::fleet_latency::measure(&fleet, results)
}

/// Two workers have a direct path, until a rule drops all packets between them.
fn relay_takeover(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.form_swarm_with(1, 2, &["--mesh"])?;
    lab.load_example("1")?;
    lab.node(0).try_run(&format!("network create -d overlay --subnet {SUBNET} front"))?;
    lab.node(0).try_run("service create --name web --mode global --network front web:1")?;
    let mut tasks = Probe::of_service(&lab, 0, "web", 3)?;
    tasks.sort_by_key(|task| task.node);
    let server = SocketAddr::new(tasks[2].address_in(SUBNET)?, WEB_PORT);
    let wait_connected = || {
        eventually("a response", || {
            Ok(tasks[1].within(|| http::get(server, "/", ATTEMPT_TIMEOUT)).is_ok())
        })
    };
    wait_connected()?;
    let cut = "add table bridge cut; add chain bridge cut forward { type filter hook forward priority 0; }; \
               add rule bridge cut forward iifname { v2, v3 } oifname { v2, v3 } ether type != arp drop";
    lab.hub().run("nft", cut)?;
    results.add("fleet.relay_takeover", "s", vec![measure_seconds(wait_connected)?]);
    Ok(())
}

/// Counts how often gossip loses a peer over a slow and lossy link, although no node fails.
fn false_failures(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 2 })?;
    let _relay = lab.relay(ROUND_TRIP, LOST_PERCENT)?;
    std::thread::sleep(SLOW_LINK_TIME);
    let is_loss =
        |line: &&str| line.contains("gossip membership changed") && !line.contains("lost=0");
    let logs = lab.nodes().iter().map(|node| node.log_tail(usize::MAX));
    let losses = logs.map(|log| log.lines().filter(is_loss).count()).sum();
    results.add("fleet.false_failures", "failures", vec![count(losses)]);
    Ok(())
}

fn count(number: usize) -> f64 {
    u32::try_from(number).map_or(f64::MAX, f64::from)
}
