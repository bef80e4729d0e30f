//! Containers without a service, compared with crun and with the container runtime alone.

use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use harness::image::ImageRecipe;
use harness::{Lab, LabOptions, Node, Programs, Signal, busybox};
use proto::local::local_containers_client::LocalContainersClient;
use proto::local::{ContainerSpec, CreateRequest, RemoveRequest, StartRequest};
use proto::objects;
use tokio::task::JoinSet;

use crate::client::{Client, channel, spec_with_replicas};
use crate::crun::{self, Crun};
use crate::memory::daemon_mib;
use crate::results::Results;
use crate::start;

/// Containers that run one after the other, alternating with those of crun.
const ROUNDS: usize = 20;
/// Containers that start at the same time.
const SIMULTANEOUS: usize = 100;
const RUNS: usize = 3;
/// Containers that `swarmctl ps` lists.
const LISTED: usize = 1000;
/// The number of requests that `swarmctl` also sends at the same time.
const CONCURRENT_REQUESTS_MAX: usize = 50;
/// Waiting time until the daemon is idle.
const SETTLE: Duration = Duration::from_secs(3);

const IMAGE: &str = "busybox:1";

pub(crate) fn containers(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.add_node()?;
    lab.node(0).start_daemon()?;
    lab.load_image(&ImageRecipe::busybox())?;
    let node = lab.node(0);
    // Adds `start.containers100`, the time of the runtime alone, with which `at_once` compares.
    start::only_simultaneous(programs, results)?;
    let local = LocalClient::new(node)?;
    at_once(&local, results)?;
    list(node, &local, results)?;
    memory(node, results)
}

/// Times `swarmctl run` and `crun run` in turns.
pub(crate) fn one_by_one(node: &Node, results: &mut Results) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let image = dir.path().join("image");
    busybox::unpack(&image).context("busybox-static is not installed")?;
    let args = [busybox::PROGRAM, "true"].map(str::to_owned);
    let config = crun::config(&image, &args, &[]);
    let command = "crun run --bundle \"$0\" \"$word\"";
    let mut crun = Crun::start(&dir.path().join("bundle"), &config, command)?;
    let mut ours = vec![];
    let mut theirs = vec![];
    for round in 0..ROUNDS {
        let start = Instant::now();
        let mut run = node.ctl_command(&["run", "--rm", IMAGE, busybox::PROGRAM, "true"]);
        let status = run.stdout(Stdio::null()).status()?;
        ours.push(start.elapsed().as_secs_f64() * 1000.0);
        ensure!(status.success(), "run: {status}");
        let start = Instant::now();
        crun.run_and_wait(&format!("swarm-bench-{}-{round}", std::process::id()))?;
        theirs.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    results.add("run.one", "ms", ours);
    results.add("run.crun", "ms", theirs);
    Ok(())
}

/// Measures only the start of existing containers.
fn at_once(local: &LocalClient, results: &mut Results) -> Result<()> {
    let mut times = vec![];
    for _ in 0..RUNS {
        local.create(SIMULTANEOUS)?;
        let start = Instant::now();
        local.start(SIMULTANEOUS)?;
        times.push(start.elapsed().as_secs_f64());
        local.remove(SIMULTANEOUS)?;
    }
    results.add("run.start100", "s", times);
    results.overhead("run.start100", "start.containers100");
    Ok(())
}

fn list(node: &Node, local: &LocalClient, results: &mut Results) -> Result<()> {
    local.create(LISTED)?;
    local.start(LISTED)?;
    std::thread::sleep(SETTLE);
    let mut times = vec![];
    for _ in 0..ROUNDS {
        let start = Instant::now();
        let list = node.ctl(&["ps", "--quiet"])?;
        times.push(start.elapsed().as_secs_f64() * 1000.0);
        ensure!(list.lines().count() == LISTED, "{list}");
    }
    results.add("run.ps1000", "ms", times);
    local.remove(LISTED)
}

/// Compares the additional memory of the daemon for a container with that for a task.
fn memory(node: &Node, results: &mut Results) -> Result<()> {
    let additional_kib_each = |add: &mut dyn FnMut() -> Result<()>| -> Result<Vec<f64>> {
        node.stop_daemon(Signal::TERM)?;
        node.start_daemon()?;
        std::thread::sleep(SETTLE);
        let before = daemon_mib(node)?;
        add()?;
        std::thread::sleep(SETTLE);
        Ok(vec![1024.0 * (daemon_mib(node)? - before) / f64::from(u32::try_from(SIMULTANEOUS)?)])
    };
    let kib_per_container = additional_kib_each(&mut || {
        let local = LocalClient::new(node)?;
        local.create(SIMULTANEOUS)?;
        local.start(SIMULTANEOUS)
    })?;
    LocalClient::new(node)?.remove(SIMULTANEOUS)?;
    node.ctl(&["init", "--advertise-addr", &node.address().to_string()])?;
    let kib_per_task = additional_kib_each(&mut || {
        let mut client = Client::new(node)?;
        let mut service = spec_with_replicas("m", SIMULTANEOUS as u64);
        if let Some(container) = service.task.as_mut().and_then(|task| task.container.as_mut()) {
            *container = sleeping_container();
        }
        client.create(service)?;
        client.wait_running("m", SIMULTANEOUS as u64)
    })?;
    results.add("run.memory", "KiB", kib_per_container);
    results.add("run.memory_of_task", "KiB", kib_per_task);
    results.difference("run.memory", "run.memory_of_task");
    Ok(())
}

pub(crate) fn sleeping_container() -> objects::ContainerSpec {
    objects::ContainerSpec {
        image: IMAGE.into(),
        command: [busybox::PROGRAM, "sleep", "100000"].map(str::to_owned).into(),
        ..Default::default()
    }
}

/// A client for local containers. Each method acts on the first `count` of `c0`, `c1` and so on.
pub(crate) struct LocalClient {
    runtime: tokio::runtime::Runtime,
    client: LocalContainersClient,
}

impl LocalClient {
    pub(crate) fn new(node: &Node) -> Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let channel = runtime.block_on(channel(node.socket()))?;
        Ok(Self { runtime, client: LocalContainersClient::new(channel) })
    }

    pub(crate) fn create(&self, count: usize) -> Result<()> {
        let container = Some(sleeping_container());
        let task = Some(objects::TaskSpec { container, ..Default::default() });
        let spec = ContainerSpec { task, ..Default::default() };
        self.for_each_container(count, |client, name| {
            let spec = Some(spec.clone());
            async move { client.create(CreateRequest { name, spec }).await.map(drop) }
        })
    }

    pub(crate) fn start(&self, count: usize) -> Result<()> {
        self.for_each_container(count, |client, key| async move {
            client.start(StartRequest { key }).await.map(drop)
        })
    }

    pub(crate) fn remove(&self, count: usize) -> Result<()> {
        self.for_each_container(count, |client, key| async move {
            let request = RemoveRequest { key, force: true, ..Default::default() };
            client.remove(request).await.map(drop)
        })
    }

    fn for_each_container<F>(
        &self,
        count: usize,
        request: impl Fn(LocalContainersClient, String) -> F,
    ) -> Result<()>
    where
        F: Future<Output = Result<(), tonic::Status>> + Send + 'static,
    {
        self.runtime.block_on(async {
            let mut requests = JoinSet::new();
            for number in 0..count {
                if requests.len() >= CONCURRENT_REQUESTS_MAX {
                    requests.join_next().await.context("it has requests")???;
                }
                requests.spawn(request(self.client.clone(), format!("c{number}")));
            }
            while let Some(response) = requests.join_next().await {
                response??;
            }
            Ok(())
        })
    }
}
