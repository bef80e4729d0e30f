//! Repeats the build benchmarks with the `BuildKit` of Docker's engine, for comparison.

use anyhow::{Context, Result};
use harness::clients::Client;
use harness::docker::Docker;
use harness::dockerd;
use harness::{Lab, LabOptions, Programs, busybox};

use crate::build::measure;
use crate::results::Results;

pub(crate) fn compare(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    let index = lab.add_node()?;
    let node = lab.node(index);
    dockerd::start(node, &[])?;
    dockerd::import(node, "busybox:1", &busybox::archive(&[])?, &[])?;
    let docker = Docker::with(node, Client::DebianCli, &[Client::DebianBuildx])
        .context("failed to download Docker's clients")?;
    measure("buildkit", lab.dir(), &|| Ok(docker.command(&["build"])), results)?;
    // `measure` adds a result for each of these cases, for both BuildKit and swarmd.
    for case in ["unchanged", "files10000", "one_changed", "file500"] {
        let ours = format!("build.{case}");
        let theirs = format!("buildkit.{case}");
        results.add_ratio(&theirs, &ours); // How many times as long BuildKit takes.
        results.pair_with_docker(&ours, &theirs); // Prints both in the summary of the rounds.
    }
    Ok(())
}
