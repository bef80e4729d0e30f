//! Time from the request for a container until its program runs, without a network. Compared with
//! crun, which starts the same program with the same isolation.

use std::fs::File;
use std::io::Read as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Context as _, Result};
use harness::{Programs, busybox};
use runtime::spec::{MountSource, Propagation, RuntimeMount};
use runtime::{ProgramSource, Runtime, RuntimeOptions, RuntimeSpec};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use crate::crun::{self, Crun};
use crate::results::{Results, milliseconds};

/// Containers that start one after the other, alternating with those of crun.
const ROUNDS: usize = 50;
/// Containers that are requested at the same time.
const SIMULTANEOUS: usize = 100;
/// The limit of simultaneous creations per CPU, which the daemon also applies.
const CREATIONS_PER_CPU: usize = 2;
const SIMULTANEOUS_RUNS: usize = 5;
/// Named pipe to which the program writes a byte as soon as it runs.
const STARTED_PIPE: &str = "/started";

pub(crate) fn containers(programs: &Programs, results: &mut Results) -> Result<()> {
    measure(programs, async |bench| {
        bench.measure_one_by_one(results).await?;
        bench.measure_simultaneous(results).await
    })
}

/// Only measures containers that start at the same time.
pub(crate) fn only_simultaneous(programs: &Programs, results: &mut Results) -> Result<()> {
    measure(programs, async |bench| bench.measure_simultaneous(results).await)
}

fn measure(programs: &Programs, work: impl AsyncFnOnce(&Bench) -> Result<()>) -> Result<()> {
    let bench = Bench::new(programs)?;
    let tokio_runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let measured = tokio_runtime.block_on(work(&bench));
    bench.runtime.remove_cgroup_parent()?;
    measured
}

struct Bench {
    dir: tempfile::TempDir,
    /// The root file system of all containers.
    image: PathBuf,
    runtime: Runtime,
    /// The named pipe, opened for writing too, so that opening does not block and reads see no EOF.
    started_pipe: File,
    /// The path of that pipe on the host.
    pipe_path: PathBuf,
}

impl Bench {
    fn new(programs: &Programs) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let image = dir.path().join("image");
        busybox::unpack(&image).context("busybox-static is not installed")?;
        let pipe_path = dir.path().join("started");
        mknodat(CWD, &pipe_path, FileType::Fifo, Mode::from_raw_mode(0o666), 0)?;
        let started_pipe = File::options().read(true).write(true).open(&pipe_path)?;
        let runtime = Runtime::new(RuntimeOptions {
            shim: ProgramSource::Path(programs.shim.clone()),
            state_dir: dir.path().join("state"),
            cgroup_parent: format!("swarm-bench-{}", std::process::id()),
            userns_remap: None,
            selinux_enabled: false,
        })?;
        Ok(Self { dir, image, runtime, started_pipe, pipe_path })
    }

    /// A container that runs this shell script, with the pipe mounted.
    fn spec(&self, script: &str) -> RuntimeSpec {
        let source = MountSource::Bind {
            path: self.pipe_path.clone(),
            propagation: Propagation::Private,
            recursive: false,
            writable_below: false,
            relabel: Default::default(),
        };
        RuntimeSpec {
            layers: vec![self.image.clone()],
            args: ["/bin/busybox", "sh", "-c", script].map(String::from).into(),
            mounts: vec![RuntimeMount { target: STARTED_PIPE.to_owned(), source, readonly: false }],
            ..RuntimeSpec::default()
        }
    }

    /// Waits until this number of programs has started.
    fn wait_started(&self, count: usize) -> Result<()> {
        Ok((&self.started_pipe).read_exact(&mut vec![0; count])?)
    }

    /// Prepares crun to run the container of `spec`. [`Crun::launch`] passes its ID as `$word`.
    fn start_crun(&self, spec: &RuntimeSpec) -> Result<Crun> {
        let mount = json!({
            "destination": STARTED_PIPE, "type": "bind",
            "source": self.pipe_path, "options": ["bind", "rw"],
        });
        let config = crun::config(&self.image, &spec.args, &[mount]);
        let command = "crun run --bundle \"$0\" \"$word\"";
        let mut crun = Crun::start(&self.dir.path().join("bundle"), &config, command)?;
        // A warm-up with an unused ID, because the first container also waits for the shell.
        crun.run_and_wait(&crun_id(ROUNDS))?;
        self.wait_started(1)?;
        Ok(crun)
    }

    async fn measure_one_by_one(&self, results: &mut Results) -> Result<()> {
        let script = format!("echo > {STARTED_PIPE}");
        let spec = self.spec(&script);
        let report = |error: &anyhow::Error| eprintln!("# crun is not measured: {error:#}");
        let mut crun = self.start_crun(&spec).inspect_err(report).ok();
        let mut our_ms = vec![];
        let mut crun_ms = vec![];
        for round in 0..ROUNDS {
            let start = Instant::now();
            let container = self.runtime.create(&format!("one-{round}"), &spec).await?;
            container.start().await?;
            self.wait_started(1)?;
            our_ms.push(milliseconds(start.elapsed()));
            container.wait().await?;
            container.remove().await?;
            if let Some(crun) = &mut crun {
                let start = Instant::now();
                crun.launch(&crun_id(round))?;
                self.wait_started(1)?;
                crun_ms.push(milliseconds(start.elapsed()));
                crun.wait()?;
            }
        }
        results.add("start.one", "ms", our_ms);
        results.add("start.crun", "ms", crun_ms);
        results.add_overhead("start.one", "start.crun");
        Ok(())
    }

    async fn measure_simultaneous(&self, results: &mut Results) -> Result<()> {
        let script = format!("echo > {STARTED_PIPE}; exec /bin/busybox sleep 1000");
        let spec = self.spec(&script);
        let cpus = std::thread::available_parallelism()?.get();
        let permits = Arc::new(Semaphore::new(CREATIONS_PER_CPU * cpus));
        let mut times = vec![];
        for run in 0..SIMULTANEOUS_RUNS {
            let start = Instant::now();
            let mut starts = JoinSet::new();
            for number in 0..SIMULTANEOUS {
                let runtime = self.runtime.clone();
                let spec = spec.clone();
                let permits = permits.clone();
                starts.spawn(async move {
                    let _permit = permits.acquire().await.expect("the semaphore is never closed");
                    let id = format!("many-{run}-{number}");
                    let container = runtime.create(&id, &spec).await?;
                    container.start().await?;
                    Ok(container)
                });
            }
            let results_of_starts = starts.join_all().await.into_iter();
            let containers = results_of_starts.collect::<Result<Vec<_>, runtime::Error>>()?;
            self.wait_started(SIMULTANEOUS)?;
            times.push(start.elapsed().as_secs_f64());
            let mut removals: JoinSet<_> = containers
                .into_iter()
                .map(|container| async move { container.remove().await })
                .collect();
            while let Some(removed) = removals.join_next().await {
                removed??;
            }
        }
        results.add(&format!("start.containers{SIMULTANEOUS}"), "s", times);
        Ok(())
    }
}

fn crun_id(number: usize) -> String {
    format!("swarm-bench-{}-{number}", std::process::id())
}
