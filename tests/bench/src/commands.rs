//! `run` and `logs` on one machine, with the same calls for swarmd and for Docker's engine.

use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use harness::docker::Docker;
use harness::dockerd;
use harness::{Lab, LabOptions, Node, Programs, busybox};

use crate::docker::connection::Connection;
use crate::docker::durations_ms;
use crate::results::{Results, milliseconds};

const LINE_BYTES: u64 = 128;
/// The requests for the last lines of a log in each run, whose processor time is averaged.
const TAIL_REQUESTS: u32 = 50;
const TAIL_RUNS: usize = 5;

pub(crate) fn with_swarmd(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.add_node()?;
    lab.node(0).start_daemon()?;
    measure(lab.node(0), |name, unit, runs| results.add(name, unit, runs))?;
    crate::run::one_by_one(lab.node(0), results)
}

pub(crate) fn with_docker(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.add_node()?;
    dockerd::start(lab.node(0), &[])?;
    let version = harness::docker::http::request(lab.node(0), "GET /version", "")?.json()?;
    eprintln!("# Docker {}", version["Version"]);
    measure(lab.node(0), |name, unit, runs| results.add_peer(name, unit, runs))
}

fn measure(node: &Node, mut add: impl FnMut(&str, &str, Vec<f64>)) -> Result<()> {
    let mut files = tar::Builder::new(vec![]);
    files.append_path_with_name(busybox::PROGRAM, "bin/busybox")?;
    dockerd::import(node, "busybox:1", &files.into_inner()?, &[])?;
    let docker = Docker::new(node).context("the docker CLI is missing")?;
    let run_true = || docker.run(&["run", "--rm", "busybox:1", busybox::PROGRAM, "true"]);
    add("docker.run", "ms", durations_ms(run_true)?);
    let mut connection = Connection::new(node)?;
    for megabytes in [1, 100] {
        let line = "x".repeat(LINE_BYTES as usize - 1);
        let line_count = megabytes * 1_000_000 / LINE_BYTES;
        // Without `max-size`, swarmd would rotate away most of the larger log.
        docker.sh(&format!(
            "docker run -d --name log{megabytes} --log-opt max-size=1g busybox:1 /bin/busybox \
             sh -c 'yes {line} | head -n {line_count}'; docker wait log{megabytes}"
        ))?;
        let mut cpu_ms_per_tail = || {
            let before = node.cpu_time()?;
            for _ in 0..TAIL_REQUESTS {
                connection.get(&format!("/containers/log{megabytes}/logs?stdout=1&tail=10"))?;
            }
            Ok(milliseconds(node.cpu_time()?.saturating_sub(before) / TAIL_REQUESTS))
        };
        let runs = (0..TAIL_RUNS).map(|_| cpu_ms_per_tail()).collect::<Result<_>>()?;
        add(&format!("logs.tail_of_{megabytes}mb"), "ms", runs);
    }
    let start = Instant::now();
    let bytes = connection.get("/containers/log100/logs?stdout=1")?;
    ensure!(bytes >= 100_000_000, "only {bytes} bytes arrived");
    add("docker.logs", "MB/s", vec![100.0 / start.elapsed().as_secs_f64()]);
    Ok(())
}
