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
use crate::results::Results;

/// Containers that start one after the other, alternating with those of crun.
const ROUNDS: usize = 50;
/// Containers that are requested at the same time.
const SIMULTANEOUS: usize = 100;
/// The limit of simultaneous creations per CPU, which the daemon also applies.
const CREATIONS_PER_CPU: usize = 2;
/// Number of runs with [`SIMULTANEOUS`] containers.
const RUNS: usize = 5;

/// Named pipe to which the program writes a byte as soon as it runs.
const STARTED_PIPE: &str = "/started";

pub(crate) fn containers(programs: &Programs, results: &mut Results) -> Result<()> {
    measure(programs, async |bench| {
        bench.one_by_one(results).await?;
        bench.simultaneous(results).await
    })
}

/// Only measures containers that start at the same time.
pub(crate) fn only_simultaneous(programs: &Programs, results: &mut Results) -> Result<()> {
    measure(programs, async |bench| bench.simultaneous(results).await)
}

fn measure(programs: &Programs, work: impl AsyncFnOnce(&Bench) -> Result<()>) -> Result<()> {
    let bench = Bench::new(programs)?;
    let executor =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let measured = executor.block_on(work(&bench));
    bench.runtime.remove_cgroup_parent()?;
    measured
}

struct Bench {
    dir: tempfile::TempDir,
    /// The root file system of all containers.
    image: PathBuf,
    runtime: Runtime,
    /// The named pipe, opened for writing too, so that opening does not block and reads see no EOF.
    started: File,
}

impl Bench {
    fn new(programs: &Programs) -> Result<Self> {
        let dir = tempfile::tempdir()?;
        let image = dir.path().join("image");
        busybox::unpack(&image).context("busybox-static is not installed")?;
        let pipe = dir.path().join("started");
        mknodat(CWD, &pipe, FileType::Fifo, Mode::from_raw_mode(0o666), 0)?;
        let started = File::options().read(true).write(true).open(&pipe)?;
        let runtime = Runtime::new(RuntimeOptions {
            shim: ProgramSource::Path(programs.shim.clone()),
            state_dir: dir.path().join("state"),
            cgroup_parent: format!("swarm-bench-{}", std::process::id()),
            userns_remap: None,
            selinux_enabled: false,
        })?;
        Ok(Self { dir, image, runtime, started })
    }

    fn spec(&self, script: &str) -> RuntimeSpec {
        let pipe = MountSource::Bind {
            path: self.dir.path().join("started"),
            propagation: Propagation::Private,
            recursive: false,
            writable_below: false,
            relabel: Default::default(),
        };
        RuntimeSpec {
            layers: vec![self.image.clone()],
            args: ["/bin/busybox", "sh", "-c", script].map(String::from).into(),
            mounts: vec![RuntimeMount {
                target: STARTED_PIPE.to_owned(),
                source: pipe,
                readonly: false,
            }],
            ..RuntimeSpec::default()
        }
    }

    /// Waits until this number of programs has started.
    fn wait_started(&self, count: usize) -> Result<()> {
        Ok((&self.started).read_exact(&mut vec![0; count])?)
    }

    /// Prepares crun to run the container of `spec` under each ID that it is launched with.
    fn start_crun(&self, spec: &RuntimeSpec) -> Result<Crun> {
        let pipe = self.dir.path().join("started");
        let pipe = json!({ "destination": STARTED_PIPE, "type": "bind", "source": pipe, "options": ["bind", "rw"] });
        let config = crun::config(&self.image, &spec.args, &[pipe]);
        let command = "crun run --bundle \"$0\" \"$word\"";
        let mut crun = Crun::start(&self.dir.path().join("bundle"), &config, command)?;
        // A warm-up, because the first container also waits for the shell to start.
        crun.run_and_wait(&crun_id(ROUNDS))?;
        self.wait_started(1)?;
        Ok(crun)
    }

    async fn one_by_one(&self, results: &mut Results) -> Result<()> {
        let script = format!("echo > {STARTED_PIPE}");
        let spec = self.spec(&script);
        let mut crun = match self.start_crun(&spec) {
            Ok(crun) => Some(crun),
            Err(error) => {
                eprintln!("# crun is not measured: {error:#}");
                None
            }
        };
        let mut ours = vec![];
        let mut theirs = vec![];
        for round in 0..ROUNDS {
            let start = Instant::now();
            let container = self.runtime.create(&format!("one-{round}"), &spec).await?;
            container.start().await?;
            self.wait_started(1)?;
            ours.push(start.elapsed().as_secs_f64() * 1000.0);
            container.wait().await?;
            container.remove().await?;
            if let Some(crun) = &mut crun {
                let start = Instant::now();
                crun.launch(&crun_id(round))?;
                self.wait_started(1)?;
                theirs.push(start.elapsed().as_secs_f64() * 1000.0);
                crun.wait()?;
            }
        }
        results.add("start.one", "ms", ours);
        results.add("start.crun", "ms", theirs);
        results.overhead("start.one", "start.crun");
        Ok(())
    }

    async fn simultaneous(&self, results: &mut Results) -> Result<()> {
        let script = format!("echo > {STARTED_PIPE}; exec /bin/busybox sleep 1000");
        let spec = self.spec(&script);
        let cpus = std::thread::available_parallelism()?.get();
        let permits = Arc::new(Semaphore::new(CREATIONS_PER_CPU * cpus));
        let mut times = vec![];
        for run in 0..RUNS {
            let start = Instant::now();
            let mut tasks = JoinSet::new();
            for number in 0..SIMULTANEOUS {
                let runtime = self.runtime.clone();
                let spec = spec.clone();
                let permits = permits.clone();
                tasks.spawn(async move {
                    let _permit = permits.acquire().await;
                    let id = format!("many-{run}-{number}");
                    let container = runtime.create(&id, &spec).await?;
                    container.start().await?;
                    Ok(container)
                });
            }
            let containers: Result<Vec<_>, runtime::Error> =
                tasks.join_all().await.into_iter().collect();
            let containers = containers?;
            self.wait_started(SIMULTANEOUS)?;
            times.push(start.elapsed().as_secs_f64());
            let mut tasks: JoinSet<_> = containers
                .into_iter()
                .map(|container| async move { container.remove().await })
                .collect();
            while let Some(removed) = tasks.join_next().await {
                removed??;
            }
        }
        results.add("start.containers100", "s", times);
        Ok(())
    }
}

fn crun_id(number: usize) -> String {
    format!("swarm-bench-{}-{number}", std::process::id())
}
