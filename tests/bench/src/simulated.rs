//! A large swarm, and the processor time of its leader.
//!
//! All nodes are complete daemons in this process, with TLS on the loopback interface and simulated
//! containers. Thread names distinguish the processor time of the leader from that of the workers.

use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::process::{Resource, getrlimit, setrlimit};
use swarm_tests::cluster::Cluster;
use tokio::runtime::Runtime;
use types::NodeRole;

const WORKER_THREADS: &str = "workers";
/// All nodes have one address, from which a manager accepts 25 joins per second.
const JOIN_PAUSE: Duration = Duration::from_millis(50);
const PERIOD: Duration = Duration::from_secs(10);

pub(crate) struct SimulatedSwarm {
    pub(crate) cluster: Cluster,
    pub(crate) workers: Runtime,
    _leader: Runtime,
}

impl SimulatedSwarm {
    pub(crate) fn start(nodes: usize) -> Result<Self> {
        let mut files = getrlimit(Resource::Nofile);
        files.current = files.maximum;
        setrlimit(Resource::Nofile, files)?;
        let runtime = |name: &str| {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            // Idle threads must stay, because /proc no longer lists the time of an ended thread.
            builder
                .thread_name(name)
                .thread_keep_alive(Duration::from_hours(1))
                .enable_all()
                .build()
        };
        let leader = runtime("leader")?;
        let workers = runtime(WORKER_THREADS)?;
        let mut cluster = leader.block_on(Cluster::new().managers(1).start())?;
        workers.block_on(async {
            for number in 1..nodes {
                tokio::time::sleep(JOIN_PAUSE).await;
                cluster.join(&format!("w{number}"), NodeRole::Worker).await?;
            }
            cluster.ready(nodes).await
        })?;
        Ok(Self { cluster, workers, _leader: leader })
    }
}

/// The leader's use of a core in three periods, after one to settle.
pub(crate) fn percentages() -> Result<Vec<f64>> {
    std::thread::sleep(PERIOD);
    let period = |_| {
        let start = Instant::now();
        let before = leader_time()?;
        std::thread::sleep(PERIOD);
        Ok(leader_time()?.saturating_sub(before).div_duration_f64(start.elapsed()) * 100.0)
    };
    (0..3).map(period).collect()
}

fn leader_time() -> Result<Duration> {
    let mut sum = Duration::ZERO;
    for thread in std::fs::read_dir("/proc/self/task")?.flatten() {
        let read = |file: &str| std::fs::read_to_string(thread.path().join(file));
        if read("comm").is_ok_and(|name| name.trim() != WORKER_THREADS) {
            sum += Duration::from_nanos(
                read("schedstat")?.split(' ').next().unwrap_or_default().parse()?,
            );
        }
    }
    Ok(sum)
}
