//! Image builds, from the start of the command to its end.

use std::fs::{self, File};
use std::io::{self, BufReader, Read as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::image::ImageRecipe;
use harness::{Lab, LabOptions, Programs, TIMEOUT, run};
use sha2::{Digest as _, Sha256};

use crate::images::seconds;
use crate::results::Results;

const RUNS: usize = 3;
/// Runs of the build without a change, which is short.
const UNCHANGED_RUNS: usize = 15;
/// Repetitions of starting a new image on another node. The target applies to the slowest one.
const ELSEWHERE_RUNS: usize = 10;
const SMALL_FILES: usize = 10_000;
const FILES_PER_DIRECTORY: usize = 100;
const SMALL_BYTES: u64 = 1 << 10;
const LARGE_BYTES: u64 = 500_000_000;
const CHANGE_BYTES: u64 = 1_000_000;

const COPY_ALL: &str = "FROM scratch\nCOPY . /\n";
const THREE_STEPS: &str = r#"FROM busybox:1
SHELL ["/bin/busybox", "sh", "-c"]
COPY data /
RUN echo 1 >/a
RUN echo 2 >/b
RUN echo 3 >/c
"#;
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

pub(crate) fn images(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.form_swarm(1, 1)?; // One manager and one worker.
    lab.load_image(&ImageRecipe::busybox())?;
    let command = || Ok(lab.node(0).ctl_command(&["build"]));
    let large = measure("build", lab.dir(), &command, results)?;
    results.add("build.file500.floor", "s", repeat(RUNS, || time_hash(&large))?);
    let copies = repeat(RUNS, || time_copy(&large, lab.dir()))?;
    results.add("build.file500.copy", "s", copies);
    results.overhead("build.file500", "build.file500.floor");
    let stages = time_build(command()?, &new_context(lab.dir(), THREE_STAGES)?)?;
    results.add("build.stages3", "s", vec![stages]);
    results.add("build.runs_elsewhere", "s", runs_elsewhere(&lab)?);
    Ok(())
}

/// Measures a build command that takes the flags of `docker build`, and whose engine has the image
/// `busybox:1`. Returns the path of the large file, so that the caller can time hashing it.
pub(crate) fn measure(
    name: &str,
    dir: &Path,
    command: &dyn Fn() -> Result<Command>,
    results: &mut Results,
) -> Result<PathBuf> {
    let build = |context: &Path| time_build(command()?, context);
    let mut add = |result: &str, runs| results.add(&format!("{name}.{result}"), "s", runs);

    let unchanged = new_context(dir, THREE_STEPS)?;
    build(&unchanged)?; // Fills the cache.
    add("unchanged", repeat(UNCHANGED_RUNS, || build(&unchanged))?);

    let many = new_context(dir, COPY_ALL)?;
    // The context already has the file `data`.
    for number in 1..SMALL_FILES {
        let dir = many.join((number / FILES_PER_DIRECTORY).to_string());
        fs::create_dir_all(&dir)?;
        write_random(&dir.join(number.to_string()), SMALL_BYTES)?;
    }
    add("files10000", vec![build(&many)?]);
    let changed = repeat(RUNS, || {
        write_random(&many.join("data"), SMALL_BYTES)?;
        build(&many)
    });
    add("one_changed", changed?);

    let mut large = dir.join("large");
    write_random(&large, LARGE_BYTES)?;
    let times = repeat(RUNS, || {
        // A new path and new first bytes make every cache treat it as a new file.
        let context = new_context(dir, COPY_ALL)?;
        fs::rename(&large, context.join("data"))?;
        large = context.join("data");
        write_random(&large, SMALL_BYTES)?;
        build(&context)
    });
    add("file500", times?);
    Ok(large)
}

/// Creates a build context with a new path and new content, so that no cache applies to it.
fn new_context(dir: &Path, dockerfile: &str) -> Result<PathBuf> {
    let context = tempfile::tempdir_in(dir)?.keep();
    fs::write(context.join("Dockerfile"), dockerfile)?;
    write_random(&context.join("data"), SMALL_BYTES)?;
    Ok(context)
}

/// Time for a build. It starts when the disk has written the context and the previous build.
fn time_build(mut command: Command, context: &Path) -> Result<f64> {
    rustix::fs::syncfs(File::open(context)?)?;
    command.args(["--quiet", "--tag", "bench:1"]).arg(context);
    seconds(|| run(&mut command).map(drop))
}

/// Time for one pass of SHA-256 over a file.
fn time_hash(path: &Path) -> Result<f64> {
    let file = File::open(path)?;
    let mut hasher = Sha256::new();
    rustix::fs::syncfs(&file)?;
    seconds(|| {
        io::copy(&mut BufReader::with_capacity(128 << 10, &file), &mut hasher)?;
        std::hint::black_box(hasher.finalize_reset());
        Ok(())
    })
}

/// Time for one copy of a file, without a sync. The copy is kept, as a layer would be.
fn time_copy(path: &Path, dir: &Path) -> Result<f64> {
    let target = tempfile::tempdir_in(dir)?.keep().join("copy");
    rustix::fs::syncfs(File::open(dir)?)?;
    seconds(|| Ok(fs::copy(path, &target).map(drop)?))
}

/// Times from the end of a build until its image answers on another node, which has all but one layer.
fn runs_elsewhere(lab: &Lab) -> Result<Vec<f64>> {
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
        port += 1;
        write_random(&context.join("data"), CHANGE_BYTES)?;
        manager.ctl(&["build", "--tag", "web:1", &context.to_string_lossy()])?;
        let create = format!(
            "service create --detach --network host --env PORT={port} --constraint node.hostname=={} web:1",
            worker.name()
        );
        let start = Instant::now();
        manager.ctl(&create.split(' ').collect::<Vec<_>>())?;
        while lab.fetch(worker.address(), port, "/").is_err() {
            ensure!(start.elapsed() < TIMEOUT, "the image does not answer");
            std::thread::sleep(Duration::from_millis(2));
        }
        Ok(start.elapsed().as_secs_f64())
    })?;
    // The first run also transfers the program.
    times.remove(0);
    Ok(times)
}

fn repeat(runs: usize, mut run: impl FnMut() -> Result<f64>) -> Result<Vec<f64>> {
    (0..runs).map(|_| run()).collect()
}

/// Overwrites the start of a file, which is created if missing.
fn write_random(path: &Path, bytes: u64) -> Result<()> {
    let mut random = File::open("/dev/urandom")?.take(bytes);
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    io::copy(&mut random, &mut file)?;
    Ok(())
}
