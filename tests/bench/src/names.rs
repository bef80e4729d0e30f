//! DNS queries from containers: rate, latency and memory.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use datapath_client::{
    Datapath, NetworkRecords, Options, ProgramSource, RecordSet, SandboxView, TaskRecord,
};
use harness::{Namespace, Programs, TIMEOUT, uninterrupted};
use tokio_util::sync::CancellationToken;
use types::NetworkId;

use crate::client::single_thread_runtime;
use crate::images::status_kib;
use crate::memory::mib;
use crate::results::{Results, milliseconds};

/// Containers on the node. The datapath process, which serves DNS, calls them sandboxes.
const CONTAINERS: usize = 100;
const SERVICES: u16 = 1000;
/// The number from which the ID of their network is made.
const NETWORK: u128 = 1;
const DNS_PORT: u16 = 53;
const UDP_MESSAGE_BYTES_MAX: usize = 512;
/// Number of containers that send queries concurrently.
const CLIENTS: usize = 2;
/// Number of queries that each client keeps outstanding.
const WINDOW: usize = 8;
const QUERIES_PER_CLIENT: usize = 100_000;
const RUNS: usize = 3;

pub(crate) fn measure_queries(programs: &Programs, results: &mut Results) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let socket = dir.path().join("datapath.sock");
    let runtime = single_thread_runtime()?;
    let program = programs.swarmd.with_file_name("swarm-datapath");
    let (datapath, supervisor) =
        Datapath::new(Options { program: ProgramSource::Path(program), socket: socket.clone() });
    let mut background = tokio::task::JoinSet::new(); // Ends the supervisor when it is dropped.
    background.spawn_on(supervisor.run(CancellationToken::new()), runtime.handle());
    let namespaces = (0..CONTAINERS).map(|_| Namespace::new()).collect::<Result<Vec<_>>>()?;
    runtime.block_on(async {
        datapath.set_network(records()).await?;
        for (index, namespace) in namespaces.iter().enumerate() {
            let view = SandboxView {
                networks: vec![NetworkId::from_number(NETWORK)],
                dns_port: DNS_PORT,
                ..SandboxView::default()
            };
            let id = format!("sandbox{index}").parse()?;
            let namespace = Arc::new(namespace.fd().try_clone_to_owned()?);
            datapath.set_sandbox(id, namespace, view).await?;
        }
        anyhow::Ok(())
    })?;
    let mut rates = Vec::new();
    let mut p99_ms = Vec::new();
    for _ in 0..RUNS {
        let start = Instant::now();
        let mut times = query_all(&namespaces[..CLIENTS])?;
        #[expect(clippy::cast_precision_loss, reason = "far below 2^52")]
        let count = times.len() as f64;
        rates.push(count / start.elapsed().as_secs_f64());
        times.sort_unstable();
        p99_ms.push(milliseconds(times[times.len() * 99 / 100]));
    }
    results.add("dns.answers", "answers/s", rates);
    results.add("dns.p99", "ms", p99_ms);
    // This connection only reveals the PID of the datapath process.
    let stream = datapath_client::connect(&socket)?;
    let pid = rustix::net::sockopt::socket_peercred(&stream)?.pid;
    let kib = status_kib(&format!("/proc/{}/status", pid.as_raw_pid()), "VmRSS")?;
    results.add(&format!("memory.datapath{CONTAINERS}"), "MiB", vec![mib(kib)]);
    runtime.block_on(datapath.end())?;
    Ok(())
}

fn records() -> NetworkRecords {
    let record_set = |number: u16| {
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
        network: NetworkId::from_number(NETWORK),
        name: String::from("bench"),
        sets: (0..SERVICES).map(record_set).collect(),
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

/// Keeps [`WINDOW`] queries outstanding until all are answered, and returns their latencies.
fn query(namespace: &Namespace) -> Result<Vec<Duration>> {
    namespace.enter()?;
    let socket = UdpSocket::bind("127.0.0.1:0")?;
    socket.connect((datapath_client::DNS_ADDRESS, DNS_PORT))?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let mut times = Vec::with_capacity(QUERIES_PER_CLIENT);
    let mut sent_at = [Instant::now(); WINDOW];
    let mut buffer = [0; UDP_MESSAGE_BYTES_MAX];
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
    for number in WINDOW..QUERIES_PER_CLIENT + WINDOW {
        let length = uninterrupted(|| socket.recv(&mut buffer)).context("an answer is missing")?;
        let [id_high, id_low, _, flags_low, _, _, _, answers_low, ..] = buffer[..length] else {
            bail!("an answer of {length} bytes");
        };
        // The low four bits of the flags are the response code, where 0 is NOERROR.
        ensure!(flags_low & 0xf == 0 && answers_low == 1, "a failure was answered");
        let id = usize::from(u16::from_be_bytes([id_high, id_low]));
        times.push(sent_at[id].elapsed());
        if number < QUERIES_PER_CLIENT {
            // Responses of one container arrive in order, so its query ID is free again.
            send(number, &mut sent_at)?;
        }
    }
    Ok(times)
}

fn encode_query(id: u16, service: u16) -> Vec<u8> {
    let name = format!("s{service}");
    let mut packet = id.to_be_bytes().to_vec();
    packet.extend([1, 0, 0, 1, 0, 0, 0, 0, 0, 0]); // Flags: recursion desired. One question.
    packet.push(u8::try_from(name.len()).expect("the name has at most six bytes"));
    packet.extend(name.bytes());
    packet.extend([0, 0, 1, 0, 1]); // End of the name. Type A, class IN.
    packet
}
