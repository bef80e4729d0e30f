//! The first lines of an end-to-end test: a lab, or the reason why the test is skipped.

use std::fmt::Write as _;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Child;
use std::time::{Duration, Instant};

use crate::image::ImageRecipe;
use crate::{HostOptions, Lab, LabOptions, Programs, has_containers, missing};

/// Creates a lab, or prints why the test is skipped.
///
/// # Panics
/// If the machine supports labs, but creating one fails.
#[must_use]
pub fn lab() -> Option<Lab> {
    lab_with(&[])
}

/// Like [`lab`], with additional daemon options.
///
/// # Panics
/// If the machine supports labs, but creating one fails.
#[must_use]
pub fn lab_with(daemon_args: &[&str]) -> Option<Lab> {
    lab_on(HostOptions::default(), daemon_args)
}

/// Like [`lab_with`], with nodes that resemble real hosts.
///
/// # Panics
/// If the machine supports labs, but creating one fails.
#[must_use]
pub fn lab_on(host: HostOptions, daemon_args: &[&str]) -> Option<Lab> {
    if !host.is_testable() {
        return None;
    }
    let programs = match Programs::find() {
        Ok(programs) => programs,
        Err(error) => {
            missing(&format!("{error:#}; run `cargo xtask test`"));
            return None;
        }
    };
    let options = LabOptions {
        daemon_args: daemon_args.iter().map(|arg| String::from(*arg)).collect(),
        host,
        ..LabOptions::new(programs)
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
    lab.form_swarm(1, 0).expect("a swarm");
    lab.load_image(&ImageRecipe::busybox()).expect("the image is loaded");
    Some(lab)
}

/// Like [`lab`], with a swarm whose nodes are ready and have the image `web:1`.
///
/// # Panics
/// If the machine supports labs, but creating one fails.
#[must_use]
pub fn swarm(managers: usize, workers: usize) -> Option<Lab> {
    let mut lab = lab()?;
    lab.form_swarm(managers, workers).expect("a swarm");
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
        if let Some(status) = child.try_wait().expect("a child process") {
            return status.success();
        }
        if start.elapsed() > time_max {
            child.kill().expect("a child process");
            child.wait().expect("a child process");
            return false;
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Returns `programs` with the daemon replaced by a wrapper script in `dir` that exports
/// `variables`. The values are not quoted, so the shell expands them.
pub fn with_environment(
    programs: &Programs,
    dir: &Path,
    variables: &[(&str, &str)],
) -> std::io::Result<Programs> {
    let mut script = "#!/bin/sh\n".to_owned();
    for (name, value) in variables {
        writeln!(script, "export {name}={value}").expect("a String accepts all writes");
    }
    writeln!(script, "exec {} \"$@\"", programs.swarmd.display())
        .expect("a String accepts all writes");
    let swarmd = dir.join("swarmd-with-environment");
    std::fs::write(&swarmd, script)?;
    std::fs::set_permissions(&swarmd, PermissionsExt::from_mode(0o755))?;
    Ok(Programs { swarmd, ..programs.clone() })
}
