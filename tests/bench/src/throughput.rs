//! TCP throughput between containers on two nodes, compared with a manually created VXLAN.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, Result};
use harness::{Lab, Namespace, Node, Probe, Programs};

use crate::results::{Results, milliseconds};
use crate::transfer::{request_times, throughput};
use crate::{SwarmSize, plain_swarm};

const RUNS: usize = 3;
const RUN_TIME: Duration = Duration::from_secs(1);
/// The length of a first, unmeasured transfer, which resolves addresses and performs handshakes.
const WARM_UP_TIME: Duration = Duration::from_millis(200);
/// The first three bytes of the manually created network, which does not overlap with the lab's.
const VXLAN_PREFIX: &str = "10.97.1";

/// Compares a plain overlay network with a manually created VXLAN. The VXLAN connects machines without a
/// daemon, because the daemon's nftables rules would slow it down too.
pub(crate) fn overlay(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = plain_swarm(programs, SwarmSize { managers: 1, workers: 1 })?;
    let mut lab_without_daemons = Lab::new(harness::LabOptions::new(programs.clone()))?;
    lab_without_daemons.add_node()?;
    lab_without_daemons.add_node()?;
    let (ends, address) = start_tasks(&lab)?;
    let vxlan = ManualVxlan::new(&lab_without_daemons)?;
    let mut overlay_rates = vec![];
    let mut vxlan_rates = vec![];
    // The two networks alternate twice, so that other load on the machine affects both.
    for _ in 0..2 {
        overlay_rates.extend(rates(ends.each_ref(), address)?);
        vxlan_rates.extend(rates(vxlan.ends.each_ref(), vxlan.address()?)?);
    }
    results.add("overlay.tcp", "Gbit/s", overlay_rates);
    results.add("vxlan.tcp", "Gbit/s", vxlan_rates);
    for (name, ends, address) in
        [("overlay", &ends, address), ("vxlan", &vxlan.ends, vxlan.address()?)]
    {
        let Requests { rates, p99_ms } = requests(ends.each_ref(), address)?;
        results.add(&format!("{name}.requests"), "requests/s", rates);
        results.add(&format!("{name}.requests_p99"), "ms", p99_ms);
    }
    Ok(())
}

/// Starts a task on each of two nodes, on an overlay network. Returns their network namespaces,
/// and the address of the second task.
pub(crate) fn start_tasks(lab: &Lab) -> Result<([Namespace; 2], IpAddr)> {
    lab.node(0).try_run("network create -d overlay net")?;
    lab.node(0).try_run("service create -d --name web --mode global --network net web:1")?;
    let manager = 0;
    let probes = Probe::of_service(lab, manager, "web", lab.nodes().len())?;
    let (_interface, address, _prefix_length) =
        probes[1].addresses()?.into_iter().next().context("a task has an address")?;
    Ok(([Namespace::of_process(probes[0].pid)?, Namespace::of_process(probes[1].pid)?], address))
}

/// The rates of several transfers in Gbit/s.
pub(crate) fn rates(ends: [&Namespace; 2], address: IpAddr) -> Result<Vec<f64>> {
    let any_port = SocketAddr::new(address, 0);
    throughput(ends[0], ends[1], any_port, WARM_UP_TIME)?;
    (0..RUNS).map(|_| throughput(ends[0], ends[1], any_port, RUN_TIME)).collect()
}

/// The rate and the 99th percentile of small requests with new connections, for each run.
#[derive(Default)]
pub(crate) struct Requests {
    pub(crate) rates: Vec<f64>,
    pub(crate) p99_ms: Vec<f64>,
}

#[expect(clippy::cast_precision_loss, reason = "a few thousand are exact")]
pub(crate) fn requests(ends: [&Namespace; 2], address: IpAddr) -> Result<Requests> {
    let mut runs = Requests::default();
    for _ in 0..RUNS {
        let times = request_times(ends[0], ends[1], SocketAddr::new(address, 0))?;
        runs.rates.push(times.len() as f64 / times.iter().sum::<Duration>().as_secs_f64());
        runs.p99_ms.push(milliseconds(times[times.len() * 99 / 100]));
    }
    Ok(runs)
}

/// Two namespaces on a VXLAN of the kernel between the nodes. Each node has the bridge `hand0`
/// with the VXLAN device `hand1` and the veth `hand2`. VXLAN's headers leave an MTU of 1450.
struct ManualVxlan<'a> {
    nodes: [&'a Node; 2],
    ends: [Namespace; 2],
}

impl<'a> ManualVxlan<'a> {
    fn new(lab: &'a Lab) -> Result<Self> {
        let created = Self {
            nodes: [lab.node(0), lab.node(1)],
            ends: [Namespace::new()?, Namespace::new()?],
        };
        for (index, end) in created.ends.iter().enumerate() {
            let own = created.nodes[index];
            let other = created.nodes[1 - index];
            let number = index + 1;
            let path = end.path();
            for command in [
                "link add hand0 type bridge".to_owned(),
                format!(
                    "link add hand1 type vxlan id 97 dstport 4797 local {} remote {}",
                    own.address(),
                    other.address()
                ),
                "link set hand1 mtu 1450 master hand0 up".to_owned(),
                format!("link add hand2 mtu 1450 type veth peer name eth0 mtu 1450 netns {path}"),
                "link set hand2 master hand0 up".to_owned(),
                "link set hand0 up".to_owned(),
            ] {
                own.net().ip(&command)?;
            }
            end.ip(&format!("addr add {VXLAN_PREFIX}.{number}/24 dev eth0"))?;
            end.ip("link set eth0 up")?;
        }
        Ok(created)
    }

    fn address(&self) -> Result<IpAddr> {
        Ok(format!("{VXLAN_PREFIX}.2").parse()?)
    }
}

impl Drop for ManualVxlan<'_> {
    fn drop(&mut self) {
        for node in self.nodes {
            for link in ["hand2", "hand1", "hand0"] {
                if let Err(error) = node.net().ip(&format!("link del {link}")) {
                    eprintln!("# {error:#}");
                }
            }
        }
    }
}
