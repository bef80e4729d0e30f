//! A mesh: one TCP stream next to wireguard-go, on which Tailscale is built, a small request next
//! to a plain overlay network, and the traffic of idle nodes.

use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use harness::clients::Client;
use harness::server::Server;
use harness::{Lab, LabOptions, Namespace, Node, Programs, eventually};

use crate::results::Results;
use crate::throughput::{rates, start_tasks};
use crate::transfer::round_trip;
use crate::{SwarmSize, plain_swarm};

/// The networks alternate this often, so that other load on the machine affects all of them.
const ROUNDS: usize = 3;
/// The first three bytes of the network of wireguard-go, which does not overlap with the lab's.
const WIREGUARD_PREFIX: &str = "10.97.2";
/// Waiting time until gossip has spread the news of all joins.
const SETTLING_TIME: Duration = Duration::from_secs(5);
/// One period of the rarest regular packets, the probes of idle paths.
const IDLE_TIME: Duration = Duration::from_secs(25);
const MONTH: Duration = Duration::from_secs(30 * 24 * 60 * 60);

/// Two network namespaces, and the address of the second one.
type Ends = ([Namespace; 2], IpAddr);

pub(crate) fn measure(programs: &Programs, results: &mut Results) -> Result<()> {
    compare_networks(programs, results)?;
    idle_traffic(programs, results)
}

fn mesh(programs: &Programs, size: SwarmSize) -> Result<Lab> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.form_swarm_with(size.managers, size.workers, &["--mesh"])?;
    Ok(lab)
}

fn compare_networks(programs: &Programs, results: &mut Results) -> Result<()> {
    let size = SwarmSize { managers: 1, workers: 1 };
    let mesh_lab = mesh(programs, size)?;
    mesh_lab.load_example("1")?;
    let plain_lab = plain_swarm(programs, size)?;
    let mut networks =
        vec![("mesh", start_tasks(&mesh_lab)?), ("mesh.plain", start_tasks(&plain_lab)?)];
    // These machines have no daemon, whose nftables rules would slow wireguard-go down.
    let mut bare_lab = Lab::new(LabOptions::new(programs.clone()))?;
    let mut servers = vec![];
    let program = Client::WireguardGo.install();
    if let Some(program) = program.filter(|_| harness::has_package("wg", "wireguard-tools")) {
        networks.push(("wireguard-go", start_wireguard(&mut bare_lab, &program, &mut servers)?));
    }
    let mut runs = vec![(vec![], vec![]); networks.len()];
    for _ in 0..ROUNDS {
        for ((name, (ends, address)), (all_rates, trips_us)) in networks.iter().zip(&mut runs) {
            all_rates.extend(rates(ends.each_ref(), *address).context(*name)?);
            let time = round_trip(&ends[0], &ends[1], *address).context(*name)?;
            trips_us.push(time.as_secs_f64() * 1e6);
        }
    }
    for ((name, _), (all_rates, trips_us)) in networks.iter().zip(runs) {
        results.add(&format!("{name}.tcp"), "Gbit/s", all_rates);
        results.add(&format!("{name}.round_trip"), "us", trips_us);
    }
    Ok(())
}

/// Adds two machines to an empty lab, and connects them. `servers` receives their processes.
fn start_wireguard(lab: &mut Lab, program: &Path, servers: &mut Vec<Server>) -> Result<Ends> {
    for index in 0..2 {
        lab.add_node()?;
        let script = format!("wg genkey | tee {index}.key | wg pubkey > {index}.public");
        harness::run(
            std::process::Command::new("sh").args(["-c", &script]).current_dir(lab.dir()),
        )?;
    }
    for (index, node) in lab.nodes().iter().enumerate() {
        let other = 1 - index;
        // The program creates its control socket below `/run`.
        let script = format!(
            "mount -t tmpfs tmpfs /run && '{}' vpn && \
             wg set vpn listen-port 51820 private-key {index}.key peer $(cat {other}.public) \
             endpoint {}:51820 allowed-ips {WIREGUARD_PREFIX}.0/24 && \
             ip address add {WIREGUARD_PREFIX}.{}/24 dev vpn && ip link set vpn up",
            program.display(),
            lab.node(other).address(),
            index + 1
        );
        let server = node.net().inside(|| Server::start(lab.dir(), node.name(), &script))?;
        eventually("the device of wireguard-go", || {
            let device = node.net().ip("link show vpn up").with_context(|| server.output())?;
            ensure!(!device.is_empty(), server.output());
            Ok(true)
        })?;
        servers.push(server);
    }
    let end = |index: usize| Namespace::open(lab.node(index).net().path());
    Ok(([end(0)?, end(1)?], format!("{WIREGUARD_PREFIX}.2").parse()?))
}

/// Measures the bytes that nodes without tasks send, with their Ethernet headers.
fn idle_traffic(programs: &Programs, results: &mut Results) -> Result<()> {
    let size = SwarmSize { managers: 3, workers: 3 };
    let lab = mesh(programs, size)?;
    lab.wait_nodes_ready(size.managers + size.workers);
    let leader = lab.leader();
    std::thread::sleep(SETTLING_TIME);
    let count = || lab.nodes().iter().map(sent_bytes).collect::<Result<Vec<_>>>();
    let start = Instant::now();
    let before = count()?;
    std::thread::sleep(IDLE_TIME);
    let months = start.elapsed().div_duration_f64(MONTH);
    let after = count()?;
    let gigabytes = |index: usize| (after[index] - before[index]) / 1e9 / months;
    let followers = (0..size.managers).filter(|index| *index != leader);
    let workers = size.managers..lab.nodes().len();
    results.add("mesh.idle_leader", "GB/month", vec![gigabytes(leader)]);
    results.add("mesh.idle_follower", "GB/month", followers.map(gigabytes).collect());
    results.add("mesh.idle_worker", "GB/month", workers.map(gigabytes).collect());
    Ok(())
}

fn sent_bytes(node: &Node) -> Result<f64> {
    let links: serde_json::Value = serde_json::from_str(&node.net().ip("-j -s link show eth0")?)?;
    links[0]["stats64"]["tx"]["bytes"].as_f64().context("ip shows no counter of sent bytes")
}
