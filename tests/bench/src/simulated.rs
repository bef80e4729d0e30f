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

const WORKER_THREAD_NAME: &str = "workers";
/// All nodes have one address, from which a manager accepts 25 joins per second.
const JOIN_PAUSE: Duration = Duration::from_millis(50);
const PERIOD: Duration = Duration::from_secs(10);

pub(crate) struct SimulatedSwarm {
    pub(crate) cluster: Cluster,
    pub(crate) worker_runtime: Runtime,
    _leader_runtime: Runtime,
}

impl SimulatedSwarm {
    pub(crate) fn start(nodes: usize) -> Result<Self> {
        let mut open_files = getrlimit(Resource::Nofile);
        open_files.current = open_files.maximum;
        setrlimit(Resource::Nofile, open_files)?;
        let runtime = |name: &str| {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            // Idle threads must stay, because /proc no longer lists the time of an ended thread.
            builder.thread_keep_alive(Duration::from_hours(1));
            builder.thread_name(name).enable_all().build()
        };
        let leader = runtime("leader")?;
        let workers = runtime(WORKER_THREAD_NAME)?;
        let mut cluster = leader.block_on(Cluster::new().managers(1).start())?;
        workers.block_on(async {
            for number in 1..nodes {
                tokio::time::sleep(JOIN_PAUSE).await;
                cluster.join(&format!("w{number}"), NodeRole::Worker).await?;
            }
            cluster.ready(nodes).await
        })?;
        Ok(Self { cluster, worker_runtime: workers, _leader_runtime: leader })
    }
}

/// The leader's use of a core in each of three periods, in percent. A first period lets it settle.
pub(crate) fn leader_cpu_percent() -> Result<Vec<f64>> {
    std::thread::sleep(PERIOD);
    let period = |_| {
        let start = Instant::now();
        let before = leader_time()?;
        std::thread::sleep(PERIOD);
        Ok(leader_time()?.saturating_sub(before).div_duration_f64(start.elapsed()) * 100.0)
    };
    (0..3).map(period).collect()
}

/// The processor time of all threads except the workers'. It is the first field of `schedstat`.
fn leader_time() -> Result<Duration> {
    let mut sum = Duration::ZERO;
    for thread in std::fs::read_dir("/proc/self/task")?.flatten() {
        let read = |file: &str| std::fs::read_to_string(thread.path().join(file));
        if read("comm").is_ok_and(|name| name.trim() != WORKER_THREAD_NAME) {
            let nanos = read("schedstat")?.split(' ').next().unwrap_or_default().parse()?;
            sum += Duration::from_nanos(nanos);
        }
    }
    Ok(sum)
}
