//! Processor time of a leader with 1,000 services and 1,000 nodes, without and with autoscaling.
//!
//! All are complete daemons in this process, with TLS on the loopback interface and simulated containers. The names
//! of the threads separate the leader from the workers.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use proto::control::{ListServicesRequest, UpdateServiceRequest};
use rustix::process::{Resource, getrlimit, setrlimit};
use swarm_tests::cluster::{Cluster, Machine, eventually};
use types::NodeRole;
use types::service::labels::AUTOSCALE;

use crate::results::Results;

const COUNT: usize = 1000;
const REPLICAS: u64 = 3;
const WORKER_THREADS: &str = "workers";
/// All nodes have one address, from which a manager accepts 25 joins per second.
const JOIN_PAUSE: Duration = Duration::from_millis(50);
const PERIOD: Duration = Duration::from_secs(10);

pub(super) fn cost(results: &mut Results) -> Result<()> {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files)?;
    let runtime = |name: &str| {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        // A thread that ends takes its time with it.
        builder
            .thread_name(name)
            .thread_keep_alive(Duration::from_hours(1))
            .enable_all()
            .build()
    };
    let (own, workers) = (runtime("leader")?, runtime(WORKER_THREADS)?);
    let mut cluster = own.block_on(Cluster::new().managers(1).start())?;
    workers.block_on(async {
        for number in 1..COUNT {
            tokio::time::sleep(JOIN_PAUSE).await;
            cluster
                .join(&format!("w{number}"), NodeRole::Worker)
                .await?;
        }
        cluster.ready(COUNT).await?;
        for number in 0..COUNT {
            cluster.machines[0]
                .create_service(&format!("s{number}"), REPLICAS)
                .await?;
        }
        settled(&cluster.machines[0]).await
    })?;
    let without = percentages()?;
    workers.block_on(enable(&cluster.machines[0]))?;
    let with = percentages()?;
    workers.block_on(settled(&cluster.machines[0]))?;
    let added = with
        .iter()
        .zip(&without)
        .map(|(with, without)| with - without);
    results.add("releases.nodes1000.autoscaling", "%", added.collect());
    results.add("releases.nodes1000.leader_without", "%", without);
    results.add("releases.nodes1000.leader_with", "%", with);
    Ok(())
}

async fn enable(leader: &Machine) -> Result<()> {
    let mut control = leader.control().await?;
    let list = control
        .list_services(ListServicesRequest::default())
        .await?;
    for service in list
        .into_inner()
        .services
        .into_iter()
        .filter_map(|view| view.service)
    {
        let mut spec = service.spec.context("a spec")?;
        spec.labels
            .insert(AUTOSCALE.to_owned(), "max=10,cpu=0.6".to_owned());
        let version = service.meta.context("a version")?.version;
        let update = UpdateServiceRequest {
            id: service.id,
            version,
            spec: Some(spec),
            ..UpdateServiceRequest::default()
        };
        control.update_service(update).await?;
    }
    Ok(())
}

/// Waits until all tasks run, and no report is missing.
async fn settled(leader: &Machine) -> Result<()> {
    eventually("all tasks", async || {
        let list = leader
            .control()
            .await?
            .list_services(ListServicesRequest::default())
            .await?;
        for view in list.into_inner().services {
            let problem = view
                .service
                .and_then(|it| it.scaling)
                .unwrap_or_default()
                .problem;
            ensure!(
                view.running_tasks == REPLICAS && problem.is_empty(),
                "{} tasks run. {problem}",
                view.running_tasks
            );
        }
        Ok(())
    })
    .await
}

/// The leader's use of a core in three periods, after one to settle.
fn percentages() -> Result<Vec<f64>> {
    std::thread::sleep(PERIOD);
    let period = |_| {
        let (start, before) = (Instant::now(), leader_time()?);
        std::thread::sleep(PERIOD);
        Ok(leader_time()?
            .saturating_sub(before)
            .div_duration_f64(start.elapsed())
            * 100.0)
    };
    (0..3).map(period).collect()
}

fn leader_time() -> Result<Duration> {
    let mut sum = Duration::ZERO;
    for thread in std::fs::read_dir("/proc/self/task")?.flatten() {
        let read = |file: &str| std::fs::read_to_string(thread.path().join(file));
        if read("comm").is_ok_and(|name| name.trim() != WORKER_THREADS) {
            sum += Duration::from_nanos(
                read("schedstat")?
                    .split(' ')
                    .next()
                    .unwrap_or_default()
                    .parse()?,
            );
        }
    }
    Ok(sum)
}
