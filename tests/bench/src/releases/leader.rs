//! Processor time of a leader with 1,000 services and 1,000 nodes, without and with autoscaling.

use anyhow::{Context, Result, ensure};
use proto::control::{ListServicesRequest, UpdateServiceRequest};
use swarm_tests::cluster::{Machine, eventually};
use types::service::labels::AUTOSCALE;

use crate::results::Results;
use crate::simulated::{SimulatedSwarm, leader_cpu_percent};

/// The number of services, and also of nodes.
const COUNT: usize = 1000;
const REPLICAS: u64 = 3;

pub(super) fn measure_autoscaling_cost(results: &mut Results) -> Result<()> {
    let swarm = SimulatedSwarm::start(COUNT)?;
    let SimulatedSwarm { cluster, worker_runtime, .. } = &swarm;
    let leader = &cluster.machines[0];
    // The calls run on the threads of the workers, so that they do not count as the leader's time.
    worker_runtime.block_on(async {
        for number in 0..COUNT {
            leader.create_service(&format!("s{number}"), REPLICAS).await?;
        }
        wait_until_settled(leader).await
    })?;
    let baseline_samples = leader_cpu_percent()?;
    worker_runtime.block_on(enable_autoscaling(leader))?;
    let autoscaling_samples = leader_cpu_percent()?;
    worker_runtime.block_on(wait_until_settled(leader))?; // Verifies that autoscaling has worked.
    let added =
        autoscaling_samples.iter().zip(&baseline_samples).map(|(with, without)| with - without);
    results.add("releases.nodes1000.autoscaling", "%", added.collect());
    results.add("releases.nodes1000.leader_without", "%", baseline_samples);
    results.add("releases.nodes1000.leader_with", "%", autoscaling_samples);
    Ok(())
}

async fn enable_autoscaling(leader: &Machine) -> Result<()> {
    let control = leader.control().await?;
    let list = control.list_services(ListServicesRequest::default()).await?;
    for service in list.services.into_iter().filter_map(|view| view.service) {
        let mut spec = service.spec.context("a spec")?;
        spec.labels.insert(AUTOSCALE.to_owned(), "max=10,cpu=0.6".to_owned());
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

/// Waits until all tasks run, and autoscaling has no problem, such as a missing load report.
async fn wait_until_settled(leader: &Machine) -> Result<()> {
    eventually("all tasks", async || {
        let list = leader.control().await?.list_services(ListServicesRequest::default()).await?;
        for view in list.services {
            let scaling = view.service.and_then(|service| service.scaling);
            let problem = scaling.map(|scaling| scaling.problem).unwrap_or_default();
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
