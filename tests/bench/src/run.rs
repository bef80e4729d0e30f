//! Containers without a service, compared with crun and with the container runtime alone.

use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use harness::image::ImageRecipe;
use harness::{Lab, LabOptions, Node, Programs, Signal, busybox};
use proto::local::local_containers_client::LocalContainersClient;
use proto::local::{ContainerSpec, CreateRequest, RemoveRequest, StartRequest};
use proto::objects;
use tokio::task::JoinSet;

use crate::client::{Client, channel, single_thread_runtime, spec_with_replicas};
use crate::crun::{self, Crun};
use crate::memory::{SETTLING_TIME, daemon_mib};
use crate::results::{Results, measure_ms, measure_seconds, milliseconds};

/// Repetitions of the short commands `swarmctl run`, `crun run` and `swarmctl ps`.
const COMMAND_RUNS: usize = 20;
const SIMULTANEOUS: usize = 100;
const SIMULTANEOUS_RUNS: usize = 3;
/// Containers that `swarmctl ps` lists.
const LISTED: usize = 1000;
/// As many requests as `swarmctl` sends at once.
const CONCURRENT_REQUESTS_MAX: usize = 50;
const IMAGE: &str = "busybox:1";

pub(crate) fn measure_containers(programs: &Programs, results: &mut Results) -> Result<()> {
    let mut lab = Lab::new(LabOptions::new(programs.clone()))?;
    lab.add_node()?;
    lab.node(0).start_daemon()?;
    lab.load_image(&ImageRecipe::busybox())?;
    let node = lab.node(0);
    // Adds `start.containers100`, the time of the runtime alone, with which `at_once` compares.
    crate::start::only_simultaneous(programs, results)?;
    let local = LocalClient::new(node)?;
    at_once(&local, results)?;
    time_list(node, &local, results)?;
    compare_memory(node, results)
}

/// Times `swarmctl run` and `crun run` in turns. It belongs to the measurement `commands`.
pub(crate) fn one_by_one(node: &Node, results: &mut Results) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let image = dir.path().join("image");
    busybox::unpack(&image).context("busybox-static is not installed")?;
    let args = [busybox::PROGRAM, "true"].map(str::to_owned);
    let config = crun::config(&image, &args, &[]);
    let command = "crun run --bundle \"$0\" \"$word\""; // `Crun` sets the bundle and the ID.
    let mut crun = Crun::start(&dir.path().join("bundle"), &config, command)?;
    let mut ours = vec![];
    let mut theirs = vec![];
    for round in 0..COMMAND_RUNS {
        let start = Instant::now();
        let mut run = node.ctl_command(&["run", "--rm", IMAGE, busybox::PROGRAM, "true"]);
        let status = run.stdout(Stdio::null()).status()?;
        ours.push(milliseconds(start.elapsed()));
        ensure!(status.success(), "run: {status}");
        let id = format!("swarm-bench-{}-{round}", std::process::id());
        theirs.push(measure_ms(|| crun.run_and_wait(&id))?);
    }
    results.add("run.one", "ms", ours);
    results.add("run.crun", "ms", theirs);
    Ok(())
}

/// Measures only the start of existing containers.
fn at_once(local: &LocalClient, results: &mut Results) -> Result<()> {
    let mut times = vec![];
    for _ in 0..SIMULTANEOUS_RUNS {
        local.create(SIMULTANEOUS)?;
        times.push(measure_seconds(|| local.start(SIMULTANEOUS))?);
        local.remove(SIMULTANEOUS)?;
    }
    results.add("run.start100", "s", times);
    results.add_overhead("run.start100", "start.containers100");
    Ok(())
}

fn time_list(node: &Node, local: &LocalClient, results: &mut Results) -> Result<()> {
    local.create(LISTED)?;
    local.start(LISTED)?;
    std::thread::sleep(SETTLING_TIME);
    let mut times = vec![];
    for _ in 0..COMMAND_RUNS {
        let start = Instant::now();
        let ids = node.ctl(&["ps", "--quiet"])?;
        times.push(milliseconds(start.elapsed()));
        ensure!(ids.lines().count() == LISTED, "{ids}");
    }
    results.add("run.ps1000", "ms", times);
    local.remove(LISTED)
}

/// Runs `add`, and returns by how many KiB the daemon has grown for each container that it adds.
fn kib_per_added_container(node: &Node, add: impl FnOnce() -> Result<()>) -> Result<f64> {
    // A new daemon has no freed memory that the containers could reuse.
    node.stop_daemon(Signal::TERM)?;
    node.start_daemon()?;
    std::thread::sleep(SETTLING_TIME);
    let before = daemon_mib(node)?;
    add()?;
    std::thread::sleep(SETTLING_TIME);
    let added_kib = 1024.0 * (daemon_mib(node)? - before);
    Ok(added_kib / f64::from(u32::try_from(SIMULTANEOUS)?))
}

/// Compares the additional memory of the daemon for a container with that for a task.
fn compare_memory(node: &Node, results: &mut Results) -> Result<()> {
    let kib_per_container = kib_per_added_container(node, || {
        let local = LocalClient::new(node)?;
        local.create(SIMULTANEOUS)?;
        local.start(SIMULTANEOUS)
    })?;
    LocalClient::new(node)?.remove(SIMULTANEOUS)?;
    node.ctl(&["init", "--advertise-addr", &node.address().to_string()])?;
    let kib_per_task = kib_per_added_container(node, || {
        let mut client = Client::new(node)?;
        let name = "m";
        let mut service = spec_with_replicas(name, SIMULTANEOUS as u64);
        service.task.get_or_insert_default().container = Some(sleeping_container());
        client.create(service)?;
        client.wait_running(name, SIMULTANEOUS as u64)
    })?;
    results.add("run.memory", "KiB", vec![kib_per_container]);
    results.add("run.memory_of_task", "KiB", vec![kib_per_task]);
    results.add_difference("run.memory", "run.memory_of_task");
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
        let runtime = single_thread_runtime()?;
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
                if requests.len() >= CONCURRENT_REQUESTS_MAX
                    && let Some(response) = requests.join_next().await
                {
                    response??;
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
