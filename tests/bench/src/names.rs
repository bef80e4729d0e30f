//! DNS queries from containers: rate, latency and memory.

use std::net::UdpSocket;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use datapath_client::{
    Datapath, NetworkRecords, Options, ProgramSource, RecordSet, SandboxView, TaskRecord,
};
use harness::{Namespace, Programs, TIMEOUT, uninterrupted};
use tokio_util::sync::CancellationToken;
use types::NetworkId;

use crate::results::Results;

/// Containers on the node. The datapath process, which serves DNS, calls them sandboxes.
const CONTAINERS: usize = 100;

/// Services on their network.
const SERVICES: u16 = 1000;

/// Number of containers that send queries concurrently, and of outstanding queries per container.
const CLIENTS: usize = 2;
const WINDOW: usize = 8;

/// Queries per client and run, and number of runs.
const QUERIES: usize = 100_000;
const RUNS: usize = 3;

pub(crate) fn responses(programs: &Programs, results: &mut Results) -> Result<()> {
    let dir = std::env::temp_dir().join(format!("swarm-bench-names-{}", std::process::id()));
    std::fs::create_dir_all(&dir)?;
    let measured = measure(programs, dir.join("datapath.sock"), results);
    std::fs::remove_dir_all(&dir)?;
    measured
}

fn measure(programs: &Programs, socket: PathBuf, results: &mut Results) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let program = programs.swarmd.with_file_name("swarm-datapath");
    let (datapath, supervisor) =
        Datapath::new(Options { program: ProgramSource::Path(program), socket: socket.clone() });
    let shutdown = CancellationToken::new();
    let mut tasks = tokio::task::JoinSet::new();
    tasks.spawn_on(supervisor.run(shutdown), runtime.handle());
    let namespaces = (0..CONTAINERS).map(|_| Namespace::new()).collect::<Result<Vec<_>>>()?;
    runtime.block_on(async {
        datapath.set_network(records()).await?;
        for (index, namespace) in namespaces.iter().enumerate() {
            let view = SandboxView {
                networks: vec![NetworkId::from_number(1)],
                dns_port: 53,
                ..SandboxView::default()
            };
            let id = format!("sandbox{index}").parse()?;
            let namespace = Arc::new(namespace.fd().try_clone_to_owned()?);
            datapath.set_sandbox(id, namespace, view).await?;
        }
        anyhow::Ok(())
    })?;
    let mut rates = Vec::new();
    let mut latencies = Vec::new();
    for _ in 0..RUNS {
        let start = Instant::now();
        let mut times = query_all(&namespaces[..CLIENTS])?;
        #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
        let count = times.len() as f64;
        rates.push(count / start.elapsed().as_secs_f64());
        times.sort_unstable();
        latencies.push(times[times.len() * 99 / 100].as_secs_f64() * 1000.0);
    }
    results.add("dns.answers", "answers/s", rates);
    results.add("dns.p99", "ms", latencies);
    // This connection only reveals the PID of the datapath process.
    let stream = datapath_client::connect(&socket)?;
    let pid = rustix::net::sockopt::socket_peercred(&stream)?.pid;
    results.add("memory.datapath100", "MiB", vec![rss_mib(pid.as_raw_pid())?]);
    runtime.block_on(datapath.end())?;
    Ok(())
}

fn records() -> NetworkRecords {
    let set = |number: u16| {
        let [high, low] = number.to_be_bytes();
        RecordSet {
            owner: format!("service{number}"),
            version: 1,
            names: vec![format!("s{number}")],
            virtual_ips: vec![[10, 0, high, low].into()],
            tasks: vec![TaskRecord {
                names: vec![format!("s{number}.1")],
                addresses: vec![[10, 1, high, low].into()],
                node: None,
                is_serving: true,
            }],
        }
    };
    NetworkRecords {
        network: NetworkId::from_number(1),
        name: String::from("bench"),
        sets: (0..SERVICES).map(set).collect(),
    }
}

/// Sends queries from several containers at once. Returns the latency of each response.
fn query_all(namespaces: &[Namespace]) -> Result<Vec<Duration>> {
    std::thread::scope(|scope| {
        let clients: Vec<_> =
            namespaces.iter().map(|namespace| scope.spawn(|| query(namespace))).collect();
        let mut times = Vec::new();
        for client in clients {
            times.extend(client.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        Ok(times)
    })
}

fn query(namespace: &Namespace) -> Result<Vec<Duration>> {
    namespace.enter()?;
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.connect((datapath_client::DNS_ADDRESS, 53))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut times = Vec::with_capacity(QUERIES);
    let mut sent_at = [Instant::now(); WINDOW];
    let mut buffer = [0; 512];
    let send = |number: usize, sent_at: &mut [Instant; WINDOW]| -> Result<()> {
        let id = u16::try_from(number % WINDOW)?;
        let service = u16::try_from(number % usize::from(SERVICES))?;
        sent_at[number % WINDOW] = Instant::now();
        socket.send(&encode_query(id, service))?;
        Ok(())
    };
    for number in 0..WINDOW {
        send(number, &mut sent_at)?;
    }
    for number in WINDOW..QUERIES + WINDOW {
        let length = uninterrupted(|| socket.recv(&mut buffer)).context("an answer is missing")?;
        let [id_high, id_low, _, flags, _, _, _, answers, ..] = buffer[..length] else {
            bail!("an answer of {length} bytes");
        };
        // The low four bits are the response code, where 0 is NOERROR.
        ensure!(flags & 0xf == 0 && answers == 1, "a failure was answered");
        let id = usize::from(u16::from_be_bytes([id_high, id_low]));
        times.push(sent_at[id].elapsed());
        if number < QUERIES {
            // Responses of one container arrive in order, so its query ID is free again.
            send(number, &mut sent_at)?;
        }
    }
    Ok(times)
}

fn encode_query(id: u16, service: u16) -> Vec<u8> {
    let name = format!("s{service}");
    let mut packet = id.to_be_bytes().to_vec();
    // Flags: recursion desired. One question.
    packet.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]);
    packet.push(u8::try_from(name.len()).unwrap_or(u8::MAX));
    packet.extend(name.bytes());
    // End of the name. Type A, class IN.
    packet.extend([0, 0, 1, 0, 1]);
    packet
}

fn rss_mib(pid: i32) -> Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib: f64 = line
        .and_then(|line| line.trim().strip_suffix(" kB"))
        .context("a process has memory")?
        .parse()?;
    Ok(kib / 1024.0)
}
