//! Reading a large Compose file, and deploying 100 services.

use std::fmt::Write as _;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use harness::{Programs, run};

use crate::client::{Client, is_running};
use crate::results::Results;
use crate::{SwarmSize, swarm};

const RUNS: usize = 5;

/// A file with this number of services, which use anchors, variables, networks and `deploy`.
fn compose_file(services: usize) -> Result<String> {
    let mut text = String::from(
        "x-defaults: &defaults\n  image: web:1\n  networks: [back]\nnetworks:\n  back:\nservices:\n",
    );
    for number in 0..services {
        write!(
            text,
            "  s{number}:\n    <<: *defaults\n    environment: {{NUMBER: \"{number}\", HOME: \"${{HOME:-/}}\"}}\n    \
             deploy:\n      replicas: 1\n      restart_policy: {{condition: any, delay: 0s}}\n"
        )?;
    }
    Ok(text)
}

pub(crate) fn deploy(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = swarm(programs, SwarmSize { managers: 1, workers: 0 })?;
    let time_stack = |args: &[&str], file: &Path| -> Result<f64> {
        let mut command = lab.node(0).ctl_command(&["stack"]);
        command.args(args).arg("-c").arg(file);
        let start = Instant::now();
        run(&mut command)?;
        Ok(start.elapsed().as_secs_f64())
    };
    let config_file = lab.dir().join("large.yaml");
    std::fs::write(&config_file, compose_file(200)?)?;
    let times = (0..RUNS * 2).map(|_| Ok(time_stack(&["config"], &config_file)? * 1000.0));
    results.add("stack200.config", "ms", times.collect::<Result<_>>()?);

    let deploy_file = lab.dir().join("many.yaml");
    std::fs::write(&deploy_file, compose_file(100)?)?;
    let mut client = Client::new(lab.node(0))?;
    let mut first_deployments = vec![];
    let mut unchanged_deployments = vec![];
    for _ in 0..RUNS {
        let start = Instant::now();
        time_stack(&["deploy", "many"], &deploy_file)?;
        client.wait("all services to run", |client| {
            Ok(client.all_tasks()?.into_iter().filter(is_running).count() == 100)
        })?;
        first_deployments.push(start.elapsed().as_secs_f64());
        unchanged_deployments.push(time_stack(&["deploy", "many"], &deploy_file)? * 1000.0);
        lab.node(0).ctl(&["stack", "rm", "--wait", "many"])?;
    }
    results.add("stack100.created_to_running", "s", first_deployments);
    results.add("stack100.unchanged", "ms", unchanged_deployments);
    Ok(())
}
