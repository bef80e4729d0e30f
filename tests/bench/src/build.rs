//! Image builds, from the start of the command to its end.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use harness::image::ImageRecipe;
use harness::{Lab, LabOptions, Programs, TIMEOUT, run};

use crate::images::seconds;
use crate::results::Results;

const RUNS: usize = 3;
/// Runs of the build without a change, which is short.
const UNCHANGED_RUNS: usize = 15;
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
    lab.form_swarm(1, 1)?;
    lab.load_image(&ImageRecipe::busybox())?;
    let build = || Ok(lab.node(0).ctl_command(&["build"]));
    measure("build", lab.dir(), &build, results)?;
    results.add("build.file500.floor", "s", read_and_write(lab.dir())?);
    results.overhead("build.file500", "build.file500.floor");
    results.add("build.runs_elsewhere", "s", runs_elsewhere(&lab)?);
    Ok(())
}

/// Measures a command with the flags of `docker build`. It has the image `busybox:1`.
pub(crate) fn measure(
    name: &str,
    dir: &Path,
    command: &dyn Fn() -> Result<Command>,
    results: &mut Results,
) -> Result<()> {
    let build = |context: &Path| {
        let mut command = command()?;
        command.args(["--quiet", "--tag", "bench:1"]).arg(context);
        seconds(|| run(&mut command).map(drop))
    };
    // Each has another path and other files, so nothing is in a cache.
    let context = |dockerfile: &str, data_bytes: u64| -> Result<tempfile::TempDir> {
        let context = tempfile::tempdir_in(dir)?;
        fs::write(context.path().join("Dockerfile"), dockerfile)?;
        write_random(&context.path().join("data"), data_bytes)?;
        Ok(context)
    };
    let mut add = |result: &str, runs| results.add(&format!("{name}.{result}"), "s", runs);

    let unchanged = context(THREE_STEPS, SMALL_BYTES)?;
    build(unchanged.path())?;
    add(
        "unchanged",
        repeat(UNCHANGED_RUNS, || build(unchanged.path()))?,
    );

    let mut changed = Vec::new();
    let first = repeat(RUNS, || {
        let context = context(COPY_ALL, SMALL_BYTES)?;
        for number in 1..SMALL_FILES {
            let dir = context
                .path()
                .join((number / FILES_PER_DIRECTORY).to_string());
            fs::create_dir_all(&dir)?;
            write_random(&dir.join(number.to_string()), SMALL_BYTES)?;
        }
        let first = build(context.path())?;
        write_random(&context.path().join("data"), SMALL_BYTES)?;
        changed.push(build(context.path())?);
        Ok(first)
    });
    add("files10000", first?);
    add("one_changed", changed);
    add(
        "file500",
        repeat(RUNS, || build(context(COPY_ALL, LARGE_BYTES)?.path()))?,
    );
    add(
        "stages3",
        repeat(RUNS, || build(context(THREE_STAGES, SMALL_BYTES)?.path()))?,
    );
    Ok(())
}

/// Times for a copy of the large file through a buffer.
fn read_and_write(dir: &Path) -> Result<Vec<f64>> {
    let (from, to) = (dir.join("large"), dir.join("copy"));
    write_random(&from, LARGE_BYTES)?;
    repeat(RUNS, || {
        let time = seconds(|| {
            let (mut from, mut to) = (File::open(&from)?, File::create(&to)?);
            // `io::copy` would let the kernel copy, or share the blocks.
            let mut buffer = vec![0; 1 << 20];
            loop {
                match from.read(&mut buffer)? {
                    0 => return Ok(()),
                    length => to.write_all(&buffer[..length])?,
                }
            }
        });
        fs::remove_file(&to)?;
        time
    })
}

/// Times from the end of a build until its image answers on another node, which has all but one layer.
fn runs_elsewhere(lab: &Lab) -> Result<Vec<f64>> {
    let (manager, worker, context) = (lab.node(0), lab.node(1), lab.dir().join("web"));
    fs::create_dir(&context)?;
    fs::copy(&lab.programs().web, context.join("web"))?;
    let dockerfile = "FROM scratch\nCOPY web /\nCOPY data /\nCMD [\"/web\"]\n";
    fs::write(context.join("Dockerfile"), dockerfile)?;
    let mut port = 8000;
    let mut times = repeat(RUNS + 1, || {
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

fn write_random(path: &Path, bytes: u64) -> Result<()> {
    let mut random = File::open("/dev/urandom")?.take(bytes);
    io::copy(&mut random, &mut File::create(path)?)?;
    Ok(())
}
