//! Image builds, from the start of the command to its end.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::{Lab, Programs, TIMEOUT, run};
use oci::Hasher;

use crate::images::seconds_after_sync;
use crate::results::Results;
use crate::{SwarmSize, busybox_swarm};

const RUNS: usize = 3;
/// Runs of the build without a change, which is short.
const UNCHANGED_RUNS: usize = 15;
/// Repetitions of starting a new image on another node. The target applies to the slowest one.
const ELSEWHERE_RUNS: usize = 10;
/// The number of files in the result `files10000`.
const SMALL_FILES: usize = 10_000;
const FILES_PER_DIRECTORY: usize = 100;
const SMALL_FILE_BYTES: u64 = 1 << 10;
/// The size of the file in the result `file500`.
const LARGE_FILE_BYTES: u64 = 500_000_000;
const CHANGED_LAYER_BYTES: u64 = 1_000_000;
const HASH_BUFFER_BYTES: usize = 128 << 10;
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const COPY_ALL: &str = "FROM scratch\nCOPY . /\n";
const THREE_STEPS: &str = r#"FROM busybox:1
SHELL ["/bin/busybox", "sh", "-c"]
COPY data /
RUN echo 1 >/a
RUN echo 2 >/b
RUN echo 3 >/c
"#;
/// Takes three seconds if the stages run in parallel, and nine otherwise.
const THREE_STAGES: &str = r#"FROM busybox:1 AS base
SHELL ["/bin/busybox", "sh", "-c"]
COPY data /
FROM base AS a
RUN /bin/busybox sleep 3 && echo >/a
FROM base AS b
RUN /bin/busybox sleep 3 && echo >/b
FROM base AS c
RUN /bin/busybox sleep 3 && echo >/c
FROM scratch
COPY --from=a /a /
COPY --from=b /b /
COPY --from=c /c /
"#;

pub(crate) fn measure_builds(programs: &Programs, results: &mut Results) -> Result<()> {
    let lab = busybox_swarm(programs, SwarmSize { managers: 1, workers: 1 })?;
    let command = || Ok(lab.node(0).ctl_command(&["build"]));
    let large_file = measure("build", lab.dir(), &command, results)?;
    // A build must at least hash the file, so that time is its lower bound, the floor.
    results.add("build.file500.floor", "s", repeat(RUNS, || time_hash(&large_file))?);
    let copies = repeat(RUNS, || time_copy(&large_file, lab.dir()))?;
    results.add("build.file500.copy", "s", copies);
    results.add_overhead("build.file500", "build.file500.floor");
    let stages = time_build(command()?, &new_context(lab.dir(), THREE_STAGES)?)?;
    results.add("build.stages3", "s", vec![stages]);
    results.add("build.runs_elsewhere", "s", time_starts_on_other_node(&lab)?);
    Ok(())
}

/// Measures a command that takes the flags of `docker build`. Its daemon must have the image
/// `busybox:1`. Returns the path of the large file, so that the caller can time hashing it.
pub(crate) fn measure(
    name: &str,
    dir: &Path,
    command: &dyn Fn() -> Result<Command>,
    results: &mut Results,
) -> Result<PathBuf> {
    let build = |context: &Path| time_build(command()?, context);
    let mut add = |case: &str, runs| results.add(&format!("{name}.{case}"), "s", runs);

    let unchanged = new_context(dir, THREE_STEPS)?;
    build(&unchanged)?; // Fills the cache.
    add("unchanged", repeat(UNCHANGED_RUNS, || build(&unchanged))?);

    let many = new_context(dir, COPY_ALL)?;
    // The numbers start at 1, because the context already has one file, `data`.
    for number in 1..SMALL_FILES {
        let subdirectory = many.join((number / FILES_PER_DIRECTORY).to_string());
        fs::create_dir_all(&subdirectory)?;
        write_random(&subdirectory.join(number.to_string()), SMALL_FILE_BYTES)?;
    }
    add("files10000", vec![build(&many)?]);
    let changed_seconds = repeat(RUNS, || {
        write_random(&many.join("data"), SMALL_FILE_BYTES)?;
        build(&many)
    })?;
    add("one_changed", changed_seconds);

    let mut large_file = dir.join("large");
    write_random(&large_file, LARGE_FILE_BYTES)?;
    let large_seconds = repeat(RUNS, || {
        // The file moves to a new context and gets new first bytes, so that no cache applies.
        let context = new_context(dir, COPY_ALL)?;
        fs::rename(&large_file, context.join("data"))?;
        large_file = context.join("data");
        write_random(&large_file, SMALL_FILE_BYTES)?;
        build(&context)
    })?;
    add("file500", large_seconds);
    Ok(large_file)
}

/// Creates a build context with a new path and new content, so that no cache applies to it.
fn new_context(dir: &Path, dockerfile: &str) -> Result<PathBuf> {
    let context = tempfile::tempdir_in(dir)?.keep();
    fs::write(context.join("Dockerfile"), dockerfile)?;
    write_random(&context.join("data"), SMALL_FILE_BYTES)?;
    Ok(context)
}

/// Time for a build. It starts when the disk has written the context and the previous build.
fn time_build(mut command: Command, context: &Path) -> Result<f64> {
    rustix::fs::syncfs(File::open(context)?)?;
    command.args(["--quiet", "--tag", "bench:1"]).arg(context);
    seconds_after_sync(|| run(&mut command).map(drop))
}

fn time_hash(path: &Path) -> Result<f64> {
    let file = File::open(path)?;
    rustix::fs::syncfs(&file)?;
    seconds_after_sync(|| {
        let mut hasher = Hasher::default();
        let mut buffer = vec![0; HASH_BUFFER_BYTES];
        while let count @ 1.. = (&file).read(&mut buffer)? {
            hasher.update(&buffer[..count]);
        }
        std::hint::black_box(hasher.finish());
        Ok(())
    })
}

/// Time for one copy of a file, without a sync. The copy is kept, as a layer would be.
fn time_copy(path: &Path, dir: &Path) -> Result<f64> {
    let target = tempfile::tempdir_in(dir)?.keep().join("copy");
    rustix::fs::syncfs(File::open(dir)?)?;
    seconds_after_sync(|| Ok(fs::copy(path, &target).map(drop)?))
}

/// Seconds from the end of a build until its image answers on a node that has all but one layer.
fn time_starts_on_other_node(lab: &Lab) -> Result<Vec<f64>> {
    let manager = lab.node(0);
    let worker = lab.node(1);
    let context = lab.dir().join("web");
    // The manager first tries to resolve the image at a registry. The lab rejects that DNS query
    // with ICMP, but the kernel's rate limit allows only six such replies in a row. With the limit,
    // later runs would measure the timeout for a silent registry.
    lab.outside(|| Ok(fs::write("/proc/sys/net/ipv4/icmp_ratemask", "0")?))?;
    fs::create_dir(&context)?;
    fs::copy(&lab.programs().web, context.join("web"))?;
    let dockerfile = "FROM scratch\nCOPY web /\nCOPY data /\nCMD [\"/web\"]\n";
    fs::write(context.join("Dockerfile"), dockerfile)?;
    let mut port = 8000;
    let mut times = repeat(ELSEWHERE_RUNS + 1, || {
        port += 1; // The services of earlier runs still use their ports.
        write_random(&context.join("data"), CHANGED_LAYER_BYTES)?;
        manager.ctl(&["build", "--tag", "web:1", &context.to_string_lossy()])?;
        let create = format!(
            "service create --detach --network host --env PORT={port} \
             --constraint node.hostname=={} web:1",
            worker.name()
        );
        let start = Instant::now();
        manager.try_run(&create)?;
        while lab.fetch(worker.address(), port, "/").is_err() {
            ensure!(start.elapsed() < TIMEOUT, "the image does not answer");
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(start.elapsed().as_secs_f64())
    })?;
    times.remove(0); // The first run also transfers the program.
    Ok(times)
}

fn repeat(runs: usize, mut measure_once: impl FnMut() -> Result<f64>) -> Result<Vec<f64>> {
    (0..runs).map(|_| measure_once()).collect()
}

/// Overwrites the start of a file, which is created if missing.
fn write_random(path: &Path, bytes: u64) -> Result<()> {
    let mut random = File::open("/dev/urandom")?.take(bytes);
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    io::copy(&mut random, &mut file)?;
    Ok(())
}
