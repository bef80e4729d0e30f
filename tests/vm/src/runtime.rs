//! The tests of the container runtime, in `worker/shim/tests/runtime`, on a kernel with cgroup
//! version 2 and AppArmor.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;

/// Name of the test program in `/root` of the machines.
pub(crate) const PROGRAM: &str = "runtime";

/// The test modules that CI runs: they depend on the cgroup version or on AppArmor, or try the most
/// dangerous attacks.
const CI_MODULES: [&str; 5] = ["apparmor::", "cgroups::", "escape::", "exec::", "limits::"];

/// Test modules that need cgroup version 1 or SELinux, which these machines lack.
const UNSUPPORTED_MODULES: [&str; 2] = ["differential::", "selinux::"];

const TESTS_TIMEOUT: Duration = Duration::from_mins(30);

pub(crate) fn runtime_isolates_and_limits_containers(cluster: &mut Cluster) -> Result<()> {
    run(cluster, &CI_MODULES.join(" "))
}

pub(crate) fn runtime_passes_other_tests(cluster: &mut Cluster) -> Result<()> {
    let skipped = CI_MODULES.into_iter().chain(UNSUPPORTED_MODULES);
    let skip_options: Vec<String> = skipped.map(|name| format!("--skip {name}")).collect();
    run(cluster, &skip_options.join(" "))
}

/// Divides the tests among the machines, and runs them. `selection` has the program's filters.
fn run(cluster: &Cluster, selection: &str) -> Result<()> {
    let machines = &cluster.machines;
    let program = format!("SWARM_BIN_DIR=/usr/bin /root/{PROGRAM}");
    let list = machines[0].run(&format!("{program} --list --format terse {selection}"))?;
    let tests: Vec<&str> = list.lines().filter_map(|line| line.strip_suffix(": test")).collect();
    ensure!(tests.len() >= machines.len(), "{selection}: {tests:?}");
    std::thread::scope(|scope| {
        let threads: Vec<_> = machines
            .iter()
            .enumerate()
            .map(|(index, machine)| {
                let part: Vec<&str> =
                    tests.iter().skip(index).step_by(machines.len()).copied().collect();
                // Tests of devices need a block device and an I/O scheduler with weights.
                let script =
                    format!("modprobe -a loop bfq && {program} --exact {} 2>&1", part.join(" "));
                scope.spawn(move || machine.run_within(&script, TESTS_TIMEOUT))
            })
            .collect();
        let mut failures = String::new();
        for thread in threads {
            match thread.join().expect("the thread returns its errors") {
                // The machines have all that the tests need, so a skipped test is a failure.
                Ok(output) if output.contains("skipped: ") || output.contains("missing: ") => {
                    failures += &output;
                }
                Ok(_) => {}
                Err(error) => failures += &format!("{error:#}\n"),
            }
        }
        ensure!(failures.is_empty(), "{failures}");
        Ok(())
    })
}
