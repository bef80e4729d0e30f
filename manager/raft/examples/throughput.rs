//! Measures rate and latency of proposals, memory, restart and failover time, over loopback.
//!
//! Prints `name: value unit` lines. The argument is a directory for the log, by default the
//! system's temporary directory.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use swarm_raft::{BoxError, DataKey, Dialer, Options, Raft, StateMachine};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint, Server};

const PROPOSAL_BYTES: usize = 1024;
const FOUNDER_ID: u64 = 1;

/// Counts the applied entries.
#[derive(Default)]
struct Counter(AtomicU64);

impl StateMachine for Counter {
    fn apply(&self, _: u64, _: &[u8]) -> Result<Vec<u8>, BoxError> {
        let count = self.0.fetch_add(1, Ordering::Relaxed) + 1;
        Ok(count.to_be_bytes().to_vec())
    }

    fn snapshot(&self) -> Box<dyn FnOnce() -> Vec<u8> + Send> {
        let count = self.0.load(Ordering::Relaxed);
        Box::new(move || count.to_be_bytes().to_vec())
    }

    fn restore(&self, _: u64, data: &[u8]) -> Result<(), BoxError> {
        self.0.store(u64::from_be_bytes(data.try_into()?), Ordering::Relaxed);
        Ok(())
    }
}

struct PlaintextDialer;

#[boxed::future]
impl Dialer for PlaintextDialer {
    async fn dial(&self, addr: &str) -> Result<Channel, BoxError> {
        let endpoint = Endpoint::from_shared(format!("http://{addr}"))?.tcp_nodelay(true);
        Ok(endpoint.connect().await?)
    }
}

struct Member {
    raft: Raft,
    addr: String,
    _server: JoinSet<()>,
}

async fn start(options: Options) -> Result<Member> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let addr = listener.local_addr()?.to_string();
    let raft =
        Raft::start(options, Arc::new(Counter::default()), Arc::new(PlaintextDialer)).await?;
    let admission = None;
    let service = raft.grpc_service(admission);
    let mut server = JoinSet::new();
    server.spawn(async move {
        let incoming =
            tonic::transport::server::TcpIncoming::from(listener).with_nodelay(Some(true));
        let served = Server::builder().add_service(service).serve_with_incoming(incoming).await;
        served.expect("serving on loopback does not fail");
    });
    Ok(Member { raft, addr, _server: server })
}

/// Proposes from `clients` concurrent tasks for `duration`. Returns all latencies, sorted.
async fn measure(raft: &Raft, clients: usize, duration: Duration) -> Result<Vec<Duration>> {
    let deadline = Instant::now() + duration;
    let mut tasks = JoinSet::new();
    for _ in 0..clients {
        let raft = raft.clone();
        tasks.spawn(async move {
            let mut latencies = Vec::new();
            while Instant::now() < deadline {
                let started_at = Instant::now();
                raft.propose(vec![7; PROPOSAL_BYTES]).await?;
                latencies.push(started_at.elapsed());
            }
            Ok::<_, swarm_raft::Error>(latencies)
        });
    }
    let mut all_latencies = Vec::new();
    while let Some(joined) = tasks.join_next().await {
        all_latencies.extend(joined??);
    }
    all_latencies.sort_unstable();
    Ok(all_latencies)
}

async fn print_rates(name: &str, raft: &Raft) -> Result<()> {
    let duration = Duration::from_secs(3);
    for clients in [1, 8, 64] {
        let latencies = measure(raft, clients, duration).await?;
        #[expect(clippy::cast_precision_loss, reason = "a rate for people to read")]
        let per_second = latencies.len() as f64 / duration.as_secs_f64();
        let p99 = latencies.get(latencies.len() * 99 / 100).copied().unwrap_or_default();
        println!("{name}_clients_{clients}: {per_second:.0} proposals/s");
        println!("{name}_clients_{clients}_p99: {:.2} ms", p99.as_secs_f64() * 1e3);
    }
    Ok(())
}

/// Anonymous resident memory of this process, which excludes mapped files.
fn anonymous_kib() -> Result<u64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).context("no RssAnon")?;
    Ok(line.split_whitespace().nth(1).context("no number")?.parse()?)
}

#[tokio::main]
async fn main() -> Result<()> {
    let temporary = tempfile::tempdir()?;
    let dir = std::env::args().nth(1).map_or_else(|| temporary.path().to_owned(), PathBuf::from);
    let options = |id: u64| Options::new(dir.join(id.to_string()), id, DataKey::new([1; 32]));
    let initial_kib = anonymous_kib()?;
    let founder = start(options(FOUNDER_ID)).await?;
    founder.raft.bootstrap(&founder.addr).await?;
    println!("idle_memory: {} KiB", anonymous_kib()?.saturating_sub(initial_kib));
    print_rates("alone", &founder.raft).await?;
    println!("memory_after_load: {} KiB", anonymous_kib()?);

    founder.raft.clone().shutdown().await;
    let started_at = Instant::now();
    let restarted = start(options(FOUNDER_ID)).await?;
    restarted.raft.propose(vec![1]).await?;
    println!("restart_to_first_commit: {:.1} ms", started_at.elapsed().as_secs_f64() * 1e3);
    // The restarted member listens on another port. Adding it again updates its address.
    restarted.raft.add_member(FOUNDER_ID, &restarted.addr).await?;

    let mut followers = Vec::new();
    for id in [2, 3] {
        let member = start(options(id)).await?;
        member.raft.join(&restarted.addr, &member.addr).await?;
        followers.push(member);
    }
    print_rates("three", &restarted.raft).await?;
    let follower = &followers[0];
    print_rates("three_by_follower", &follower.raft).await?;

    let started_at = Instant::now();
    restarted.raft.clone().shutdown().await;
    drop(restarted); // Stops its server.
    // Proposals fail until the followers have elected a new leader, so they are repeated.
    while follower.raft.propose(vec![1]).await.is_err() {}
    println!("failover_to_first_commit: {} ms", started_at.elapsed().as_millis());
    for member in followers {
        member.raft.shutdown().await;
    }
    Ok(())
}
