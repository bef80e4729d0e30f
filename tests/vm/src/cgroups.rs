//! Runs the tests that need a controller of cgroups, and a benchmark, as on a developer's laptop:
//! on Debian 13 with systemd and cgroup v2. The host of the machine may have version 1.
//!
//! The programs are built outside. The machine has them in [`PROGRAMS_DIR`], and the sources that
//! tests read at the same path as this host.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use harness::clients::{self, Client};
use harness::lab::EMULATED_VAR;
use harness::machine::system::{Base, RELEASES};
use harness::machine::{Machine, isolate};
use harness::{Programs, run as run_command};

use crate::{Results, exit_on_signal};

const PROGRAMS_DIR: &str = "/opt/tests";

/// Has the sources until the machine has booted, because a new `/tmp` would hide a workspace in it.
const SOURCES_DIR: &str = "/opt/sources";

const PROGRAMS: [&str; 9] = [
    "swarmd",
    "swarmctl",
    "swarm-shim",
    "swarm-datapath",
    "swarm-proxy",
    "web",
    "node-init",
    "at-time",
    "swarm-bench",
];

/// The directories of the workspace whose files the tests read.
const SOURCES: [&str; 3] = ["tests/builds", "tests/conformance", "tests/e2e/stored"];

/// The name of the test that runs one round of this benchmark.
const BENCHMARK: &str = "bench_tasks";

const TEST_TIMEOUT: Duration = Duration::from_mins(30);

/// One test of a test program.
struct Test {
    program: PathBuf,
    /// The directory of its package, in which it runs.
    dir: String,
    name: String,
}

/// The arguments are the working directory, the workspace, and then the program, the directory and
/// the name of each test. The last one may be [`BENCHMARK`].
pub(crate) fn run(mut words: impl Iterator<Item = String>) -> Result<()> {
    let usage = "usage: swarm-vm cgroups DIR WORKSPACE [PROGRAM DIR TEST]... [bench_tasks]";
    let dir = PathBuf::from(words.next().context(usage)?);
    let workspace = PathBuf::from(words.next().context(usage)?);
    let rest: Vec<String> = words.collect();
    let (triples, last) = rest.as_chunks::<3>();
    ensure!(last.is_empty() || last == [BENCHMARK], usage);
    let tests: Vec<Test> = triples
        .iter()
        .cloned()
        .map(|[program, dir, name]| Test { program: program.into(), dir, name })
        .collect();
    let [.., debian_13] = RELEASES;
    let base = Base::with_packages(&dir, "cgroups", debian_13, "git,skopeo,xz-utils")?;
    let archive = dir.join("cgroups.tar");
    // `isolate` starts this program again, as PID 1.
    if std::process::id() != 1 {
        pack(&tests, &workspace, &archive)?;
    }
    let system = base.with_archive(&archive)?;
    let machines_dir = dir.join("machines");
    isolate(&machines_dir)?;
    exit_on_signal()?;
    let mut machine = Machine::new(1, &system, &machines_dir)?;
    machine.enlarge();
    machine.power_on()?;
    machine.wait_booted()?;
    // Tests of devices need a block device and an I/O scheduler with weights.
    machine.run("test -e /sys/fs/cgroup/init.scope/cgroup.type && modprobe -a loop bfq tun")?;
    machine.run(&format!("mkdir -p '{0}' && cp -r {SOURCES_DIR}/. '{0}'", workspace.display()))?;
    let mut results = Results::default();
    for test in &tests {
        // An error is also printed at once, because the other tests can take an hour.
        let run = || run_test(&machine, test).inspect_err(|error| eprintln!("{error:#}"));
        results.record(&test.name, run);
    }
    if !last.is_empty() {
        results.record(BENCHMARK, || run_benchmark(&machine));
    }
    results.record("no_cgroup_remains", || {
        let left = machine.run("find /sys/fs/cgroup -maxdepth 1 -name 'sw*' -type d")?;
        ensure!(left.is_empty(), left);
        Ok(())
    });
    results.finish()
}

/// Writes an archive with the sources, the clients, and the programs without their debug information.
fn pack(tests: &[Test], workspace: &Path, archive: &Path) -> Result<()> {
    let root = archive.with_extension("d");
    if root.exists() {
        fs::remove_dir_all(&root)?;
    }
    let destination = root.join(PROGRAMS_DIR.trim_start_matches('/'));
    fs::create_dir_all(&destination)?;
    let swarmd = Programs::find()?.swarmd;
    let programs = PROGRAMS.iter().map(|name| swarmd.with_file_name(name));
    for program in programs.chain(tests.iter().map(|test| test.program.clone())) {
        let copy = destination.join(program.file_name().context("a program has a name")?);
        if !copy.exists() {
            run_command(Command::new("objcopy").arg("--strip-debug").arg(program).arg(copy))?;
        }
    }
    // Without micromamba and a target directory, tests look for these next to their program.
    let downloads = clients::directory()?;
    for client in [Client::DebianCli, Client::DebianCompose, Client::DebianRestic] {
        let program = client.install().context("failed to download Docker's clients and restic")?;
        let copy = destination.join("clients").join(program.strip_prefix(&downloads)?);
        run_command(Command::new("install").arg("-D").arg(program).arg(copy))?;
    }
    let sources = root.join(SOURCES_DIR.trim_start_matches('/'));
    fs::create_dir_all(&sources)?;
    let mut copy = Command::new("cp");
    copy.args(["-r", "--parents"]).args(SOURCES).current_dir(workspace);
    run_command(copy.arg(sources))?;
    // With constant times, the same files give the same archive, whose disk is cached.
    let mut tar = Command::new("tar");
    tar.args(["--sort=name", "--mtime=@1", "-cf"]).arg(archive);
    run_command(tar.arg("-C").arg(&root).arg("."))?;
    Ok(fs::remove_dir_all(root)?)
}

fn run_test(machine: &Machine, test: &Test) -> Result<()> {
    let Test { program, dir, name } = test;
    let program = program.file_name().context("a program has a name")?.display();
    // Of the comparisons with Docker, only those with limits need a controller.
    let setup = format!("mkdir -p '{dir}' && cd '{dir}' && export SCENARIO=limits");
    let script = format!("{setup} && {}", command(&program.to_string()));
    let output = machine.run_within(&format!("{script} --exact {name} 2>&1"), TEST_TIMEOUT)?;
    // The machine has all that these tests need, so a skipped test is a failure.
    let is_skipped = output.contains("skipped: ") || output.contains("missing: ");
    ensure!(output.contains(" 1 passed;") && !is_skipped, output);
    Ok(())
}

fn run_benchmark(machine: &Machine) -> Result<()> {
    let script = format!("{} tasks 2>&1", command("swarm-bench"));
    let output = machine.run_within(&script, TEST_TIMEOUT)?;
    print!("{output}");
    let line = output.lines().find_map(|line| line.strip_prefix("tasks100.cpu_per_task: "));
    let number = line.and_then(|text| text.split(' ').next()).context("no processor time")?;
    ensure!(number.parse::<f64>()? > 0.0, "the tasks have used no processor time");
    Ok(())
}

/// The start of a shell command that runs a program as `cargo xtask` does.
fn command(program: &str) -> String {
    format!(
        "SWARM_BIN_DIR={PROGRAMS_DIR} {EMULATED_VAR}=1 TMPDIR=/var/tmp {PROGRAMS_DIR}/{program}"
    )
}
