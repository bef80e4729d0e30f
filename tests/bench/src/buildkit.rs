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
    for result in ["unchanged", "files10000", "one_changed", "file500"] {
        let ours = format!("build.{result}");
        let theirs = format!("buildkit.{result}");
        results.ratio(&theirs, &ours);
        results.pair(&ours, &theirs);
    }
    Ok(())
}
