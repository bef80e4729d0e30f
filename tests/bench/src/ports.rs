//! A published port behind a firewall, next to one that bypasses the same firewall.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::Result;
use harness::{Lab, Namespace, Probe, Programs};

use crate::results::Results;
use crate::transfer::{Server, request_times, throughput};
use crate::{SwarmSize, swarm_with};

const RUNS: u16 = 9;
const RUN_TIME: Duration = Duration::from_millis(500);
/// Each transfer has its own port, so that it meets no closed connections of an earlier one.
const FIRST_PORT: u16 = 9000;
const PORTS: &str = "9000-9017";

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    let sites = [start(programs, &[])?, start(programs, &["--ports-bypass-firewall"])?];
    let mut rates = [vec![], vec![]];
    let mut speeds = [vec![], vec![]];
    for run in 0..RUNS {
        for (position, (lab, task)) in sites.iter().enumerate() {
            let server = |port| Server {
                address: SocketAddr::from((Ipv4Addr::UNSPECIFIED, port)),
                published: Some(SocketAddr::new(lab.node(0).address(), port)),
            };
            let times = request_times(lab.hub(), task, server(FIRST_PORT + run))?;
            rates[position].push(times.len() as f64 / times.iter().sum::<Duration>().as_secs_f64());
            speeds[position].push(throughput(
                lab.hub(),
                task,
                server(FIRST_PORT + RUNS + run),
                RUN_TIME,
            )?);
        }
    }
    for ((name, rates), speeds) in ["ports", "ports.bypass"].into_iter().zip(rates).zip(speeds) {
        results.add(&format!("{name}.requests"), "requests/s", rates);
        results.add(&format!("{name}.tcp"), "Gbit/s", speeds);
    }
    Ok(())
}

/// Returns a node with a firewall, and the namespace of the task behind its ports.
fn start(programs: &Programs, daemon_args: &[&str]) -> Result<(Lab, Namespace)> {
    let lab = swarm_with(programs, SwarmSize { managers: 1, workers: 0 }, daemon_args)?;
    let node = lab.node(0);
    node.try_run(&format!("service create -q --name web --publish {PORTS}:{PORTS} web:1"))?;
    let task = Namespace::of_process(Probe::of_service(&lab, 0, "web", 1)?[0].pid)?;
    let rules = format!(
        "add table inet own ; add chain inet own in {{ type filter hook input priority 0 ; policy drop ; }} ; \
         add rule inet own in ct state established accept ; add rule inet own in iif lo accept ; \
         add rule inet own in tcp dport {PORTS} accept"
    );
    node.net().run("nft", &rules)?;
    Ok((lab, task))
}
