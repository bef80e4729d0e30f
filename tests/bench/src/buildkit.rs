//! Repeats the build benchmarks with Docker's clients: on swarmd, and on the `BuildKit` of Docker.

use anyhow::{Context, Result};
use harness::clients::Client;
use harness::docker::Docker;
use harness::dockerd;
use harness::{Lab, LabOptions, Programs, busybox};

use crate::build::measure;
use crate::results::Results;

pub(crate) fn compare(programs: &Programs, results: &mut Results) -> Result<()> {
    let ours = crate::busybox_swarm(programs, crate::SwarmSize { managers: 1, workers: 0 })?;
    measure_buildx("buildx", &ours, results)?;
    drop(ours);
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    let index = lab.add_node()?;
    let node = lab.node(index);
    dockerd::start(node, &[])?;
    dockerd::import(node, "busybox:1", &busybox::archive(&[])?, &[])?;
    measure_buildx("buildkit", &lab, results)?;
    // `measure` adds a result for each of these cases, for both BuildKit and swarmd.
    for case in ["unchanged", "files10000", "one_changed", "file500"] {
        let ours = format!("build.{case}");
        let theirs = format!("buildkit.{case}");
        results.add_ratio(&theirs, &ours); // How many times as long BuildKit takes.
        results.pair_with_docker(&ours, &theirs); // Prints both in the summary of the rounds.
    }
    Ok(())
}

fn measure_buildx(name: &str, lab: &Lab, results: &mut Results) -> Result<()> {
    let docker = Docker::with(lab.node(0), Client::DebianCli, &[Client::DebianBuildx])
        .context("failed to download Docker's clients")?;
    measure(name, lab.dir(), &|| Ok(docker.command(&["build"])), results).map(drop)
}
