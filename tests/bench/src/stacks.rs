//! Reading a large Compose file, and deploying 100 services.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use harness::{Programs, run};

use crate::client::{Client, is_running};
use crate::results::{Results, measure_ms};
use crate::{SwarmSize, swarm};

const CONFIG_RUNS: usize = 10;
const DEPLOY_RUNS: usize = 5;
const PARSED_SERVICES: usize = 200;
const DEPLOYED_SERVICES: usize = 100;

const FILE_START: &str = "x-defaults: &defaults
  image: web:1
  networks: [back]
networks:
  back:
services:
";
const SERVICE_TEMPLATE: &str = r#"  s$NUMBER:
    <<: *defaults
    environment: {NUMBER: "$NUMBER", HOME: "${HOME:-/}"}
    deploy:
      replicas: 1
      restart_policy: {condition: any, delay: 0s}
"#;

/// A file with this number of services, which use anchors, variables, networks and `deploy`.
fn compose_file(services: usize) -> String {
    let service = |number: usize| SERVICE_TEMPLATE.replace("$NUMBER", &number.to_string());
    format!("{FILE_START}{}", (0..services).map(service).collect::<String>())
}

pub(crate) fn config_and_deploy(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let run_stack = |args: &[&str], file: &Path| {
        run(lab.node(0).ctl_command(&["stack"]).args(args).arg("-c").arg(file))
    };
    let large_file = lab.dir().join("large.yaml");
    std::fs::write(&large_file, compose_file(PARSED_SERVICES))?;
    let times = (0..CONFIG_RUNS).map(|_| measure_ms(|| run_stack(&["config"], &large_file)));
    results.add("stack200.config", "ms", times.collect::<Result<_>>()?);

    let deploy_file = lab.dir().join("many.yaml");
    std::fs::write(&deploy_file, compose_file(DEPLOYED_SERVICES))?;
    let deploy = || run_stack(&["deploy", "many"], &deploy_file);
    let mut client = Client::new(lab.node(0))?;
    let mut first_deployments = vec![];
    let mut unchanged_deployments = vec![];
    for _ in 0..DEPLOY_RUNS {
        let start = Instant::now();
        deploy()?;
        client.wait("all services to run", |client| {
            Ok(client.all_tasks()?.into_iter().filter(is_running).count() == DEPLOYED_SERVICES)
        })?;
        first_deployments.push(start.elapsed().as_secs_f64());
        unchanged_deployments.push(measure_ms(deploy)?);
        lab.node(0).ctl(&["stack", "rm", "--wait", "many"])?;
    }
    results.add("stack100.created_to_running", "s", first_deployments);
    results.add("stack100.unchanged", "ms", unchanged_deployments);
    Ok(())
}
