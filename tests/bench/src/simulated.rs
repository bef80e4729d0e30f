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
/// Allows 20 joins per second. All nodes have one address, from which a manager accepts 25.
const JOIN_PAUSE: Duration = Duration::from_millis(50);
const MEASURING_PERIOD: Duration = Duration::from_secs(10);
const MEASURED_PERIODS: usize = 3;

pub(crate) struct SimulatedSwarm {
    pub(crate) cluster: Cluster,
    pub(crate) worker_runtime: Runtime,
    _leader_runtime: Runtime,
}

impl SimulatedSwarm {
    /// Starts `node_count` nodes, including the leader.
    pub(crate) fn start(node_count: usize) -> Result<Self> {
        let mut open_files = getrlimit(Resource::Nofile); // All nodes share this limit.
        open_files.current = open_files.maximum;
        setrlimit(Resource::Nofile, open_files)?;
        let runtime = |name: &str| {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            // Idle threads must stay, because /proc no longer lists the time of an ended thread.
            builder.thread_keep_alive(Duration::from_hours(1));
            builder.thread_name(name).enable_all().build()
        };
        let leader_runtime = runtime("leader")?;
        let worker_runtime = runtime(WORKER_THREAD_NAME)?;
        let mut cluster = leader_runtime.block_on(Cluster::new().managers(1).start())?;
        worker_runtime.block_on(async {
            for number in 1..node_count {
                tokio::time::sleep(JOIN_PAUSE).await;
                cluster.join(&format!("w{number}"), NodeRole::Worker).await?;
            }
            cluster.ready(node_count).await // Waits until all nodes are ready.
        })?;
        Ok(Self { cluster, worker_runtime, _leader_runtime: leader_runtime })
    }
}

/// The leader's use of a core in each period, in percent. An unmeasured period lets it settle.
pub(crate) fn leader_cpu_percent() -> Result<Vec<f64>> {
    std::thread::sleep(MEASURING_PERIOD);
    let measure_period = |_| {
        let start = Instant::now();
        let before = leader_time()?;
        std::thread::sleep(MEASURING_PERIOD);
        let used = leader_time()?.saturating_sub(before);
        Ok(used.div_duration_f64(start.elapsed()) * 100.0)
    };
    (0..MEASURED_PERIODS).map(measure_period).collect()
}

/// The processor time of all threads except the workers', and except those that have just ended.
fn leader_time() -> Result<Duration> {
    let mut sum = Duration::ZERO;
    for thread in std::fs::read_dir("/proc/self/task")?.flatten() {
        let read = |file: &str| std::fs::read_to_string(thread.path().join(file));
        if read("comm").is_ok_and(|name| name.trim() != WORKER_THREAD_NAME) {
            // The first field is the time of the thread in nanoseconds.
            let statistics = read("schedstat")?;
            sum += Duration::from_nanos(statistics.split(' ').next().unwrap_or_default().parse()?);
        }
    }
    Ok(sum)
}
