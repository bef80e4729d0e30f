//! Labs for end-to-end tests, and helpers for their processes. A function that returns `None` has
//! printed why the test is skipped.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

use crate::image::ImageRecipe;
use crate::{HostOptions, Lab, LabOptions, Programs, has_containers};

const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Twice the default timing of Raft. Tests share their cores, and a leader that stalls for half a
/// second would be replaced, which fails a write. The chaos test, the playground and the simulations
/// keep the default.
pub const RAFT_TIMING: [&str; 3] =
    ["--raft-heartbeat=200", "--raft-election-min=500", "--raft-election-max=800"];

/// Creates a lab with default options. Panics if the machine supports labs, but that fails.
#[must_use]
pub fn lab() -> Option<Lab> {
    lab_with(&[])
}

/// Like [`lab`], with additional daemon options.
#[must_use]
pub fn lab_with(daemon_args: &[&str]) -> Option<Lab> {
    lab_on(HostOptions::default(), daemon_args)
}

/// Like [`lab_with`], with the properties `host` for each node.
///
/// # Panics
/// If the machine supports labs, but creating one fails.
#[must_use]
pub fn lab_on(host: HostOptions, daemon_args: &[&str]) -> Option<Lab> {
    if !host.is_testable() {
        return None;
    }
    let has_own_timing = daemon_args.iter().any(|arg| arg.starts_with("--raft-"));
    let timing: &[&str] = if has_own_timing { &[] } else { &RAFT_TIMING };
    let options = LabOptions {
        daemon_args: daemon_args.iter().chain(timing).map(|arg| String::from(*arg)).collect(),
        host,
        ..LabOptions::new(Programs::for_test())
    };
    Some(Lab::new(options).expect("this machine can run a lab"))
}

/// Like [`lab_on`], with a swarm of one manager and no workers that has the image `busybox:1`.
///
/// # Panics
/// If the machine supports labs, but creating one fails.
#[must_use]
pub fn lab_with_busybox(host: HostOptions, daemon_args: &[&str]) -> Option<Lab> {
    if !has_containers() {
        return None;
    }
    let mut lab = lab_on(host, daemon_args)?;
    let workers = 0;
    lab.form_swarm(1, workers).expect("a new lab can form a swarm");
    lab.load_image(&ImageRecipe::busybox()).expect("the image is loaded");
    Some(lab)
}

/// Like [`lab`], with a swarm whose nodes are ready and have the image `web:1`.
///
/// # Panics
/// If the machine supports labs, but creating one fails.
#[must_use]
pub fn swarm(managers: usize, workers: usize) -> Option<Lab> {
    swarm_with(managers, workers, &[])
}

/// Like [`swarm`], but overlay networks are only encrypted on request.
#[must_use]
pub fn plain_swarm(managers: usize, workers: usize) -> Option<Lab> {
    swarm_with(managers, workers, &[crate::lab::NO_ENCRYPTION])
}

fn swarm_with(managers: usize, workers: usize, init_options: &[&str]) -> Option<Lab> {
    let mut lab = lab()?;
    lab.form_swarm_with(managers, workers, init_options).expect("a new lab can form a swarm");
    lab.wait_nodes_ready(managers + workers);
    lab.load_example("1").expect("the image is loaded");
    Some(lab)
}

/// Waits for a command, and kills it after `time_max`. Returns whether it succeeded in time.
///
/// # Panics
/// If the process cannot be observed.
pub fn finish(mut child: Child, time_max: Duration) -> bool {
    let start = Instant::now();
    loop {
        if let Some(status) = child.try_wait().expect("the process is our child") {
            return status.success();
        }
        if start.elapsed() > time_max {
            child.kill().expect("the process is our child");
            child.wait().expect("the process is our child");
            return false;
        }
        std::thread::sleep(EXIT_POLL_INTERVAL);
    }
}

/// Returns `programs` with the daemon replaced by a wrapper script in `dir` that exports
/// `variables`. The values are not quoted, so the shell expands them.
pub fn with_environment(
    programs: &Programs,
    dir: &Path,
    variables: &[(&str, &str)],
) -> std::io::Result<Programs> {
    let exports: Vec<String> =
        variables.iter().map(|(name, value)| format!("export {name}={value}\n")).collect();
    let script =
        format!("#!/bin/sh\n{}exec {} \"$@\"\n", exports.concat(), programs.swarmd.display());
    let swarmd = dir.join("swarmd-with-environment");
    std::fs::write(&swarmd, script)?;
    std::fs::set_permissions(&swarmd, PermissionsExt::from_mode(0o755))?;
    Ok(Programs { swarmd, ..programs.clone() })
}
