//! An executor that simulates containers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use executor::testing::{NoNetworks, SimulatedExecutor};
use executor::{Controller, Error, Exit, LogStream};
use futures::StreamExt as _;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;
use tokio::time::Instant;
use types::logs::{LogLine, LogOptions, LogStreamName};
use types::node::NodeDescription;
use types::resources::Resources;
use types::task::ContainerStatus;
use types::{Platform, Task, TaskId, Timestamp};
use worker::Engine;

/// The simulated containers of a node. Clones share them.
///
/// They keep running while the daemon restarts, like real containers.
#[derive(Clone)]
pub struct SimExecutor {
    hostname: String,
    containers: Arc<Mutex<BTreeMap<TaskId, Container>>>,
}

struct Container {
    /// `None` until the container is started.
    ended: Option<watch::Sender<Option<Exit>>>,
    number: u32,
    created_at: Instant,
}

impl SimExecutor {
    /// Creates an executor without containers.
    #[must_use]
    pub fn new(hostname: &str) -> Self {
        Self { hostname: hostname.to_owned(), containers: Arc::default() }
    }

    /// An engine with these containers and without networks.
    pub fn engine(&self) -> Engine {
        Engine {
            executor: Arc::new(self.clone()),
            networks: Arc::new(NoNetworks::default()),
            containers: None,
        }
    }

    /// Running containers, each with a number that is unique on this node.
    pub fn running(&self) -> BTreeMap<TaskId, u32> {
        let containers = self.lock();
        let running = containers.iter().filter(|(_, container)| container.is_running());
        running.map(|(task, container)| (*task, container.number)).collect()
    }

    /// Ends a running container with an exit code.
    pub fn end(&self, task: TaskId, code: i32) {
        if let Some(ended) = self.lock().get(&task).and_then(|container| container.ended.as_ref()) {
            ended.send_replace(Some(Exit { code, reason: String::new() }));
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<TaskId, Container>> {
        self.containers.lock()
    }
}

impl Container {
    fn is_running(&self) -> bool {
        self.ended.as_ref().is_some_and(|ended| ended.borrow().is_none())
    }
}

impl SimulatedExecutor for SimExecutor {
    fn describe(&self) -> NodeDescription {
        NodeDescription {
            hostname: self.hostname.clone(),
            platform: Platform::new("linux", "x86_64"),
            resources: Resources {
                nano_cpus: 4_000_000_000,
                memory_bytes: 8 << 30,
                ..Resources::default()
            },
            engine_version: "simulated".to_owned(),
            ..NodeDescription::default()
        }
    }

    fn controller(&self, task: Arc<Task>) -> Arc<dyn Controller> {
        Arc::new(SimController { machine: self.clone(), task: task.id })
    }

    /// Each container uses half of a CPU.
    fn cpu_times(&self) -> BTreeMap<TaskId, Duration> {
        let containers = self.lock();
        containers
            .iter()
            .map(|(task, container)| (*task, container.created_at.elapsed() / 2))
            .collect()
    }

    fn retain(&self, known: &BTreeSet<TaskId>) {
        self.lock().retain(|task, _| known.contains(task));
    }
}

struct SimController {
    machine: SimExecutor,
    task: TaskId,
}

impl SimController {
    fn stop(&self, code: i32) {
        self.machine.end(self.task, code);
    }
}

#[boxed::future]
impl Controller for SimController {
    async fn update(&self, _: Arc<Task>) -> Result<(), Error> {
        Ok(())
    }

    async fn prepare(&self) -> Result<(), Error> {
        let mut containers = self.machine.lock();
        let number = containers.values().map(|container| container.number).max().unwrap_or(0) + 1;
        containers.entry(self.task).or_insert(Container {
            ended: None,
            created_at: Instant::now(),
            number,
        });
        Ok(())
    }

    async fn start(&self) -> Result<(), Error> {
        let mut containers = self.machine.lock();
        let container = containers
            .get_mut(&self.task)
            .ok_or_else(|| Error::Fatal("the container is gone".to_owned()))?;
        container.ended.get_or_insert_with(|| watch::Sender::new(None));
        Ok(())
    }

    async fn wait(&self) -> Result<Exit, Error> {
        let gone = || Error::Fatal("the container is gone".to_owned());
        let mut ended = {
            let containers = self.machine.lock();
            let container =
                containers.get(&self.task).and_then(|container| container.ended.as_ref());
            container.ok_or_else(gone)?.subscribe()
        };
        let exit = ended.wait_for(Option::is_some).await.map_err(|_| gone())?.clone();
        exit.ok_or_else(gone)
    }

    async fn shutdown(&self) -> Result<(), Error> {
        self.stop(143);
        Ok(())
    }

    async fn terminate(&self) -> Result<(), Error> {
        self.stop(137);
        Ok(())
    }

    async fn remove(&self) -> Result<(), Error> {
        self.machine.lock().remove(&self.task);
        Ok(())
    }

    fn status(&self) -> Option<ContainerStatus> {
        let containers = self.machine.lock();
        let container = containers.get(&self.task)?;
        let ended = container.ended.as_ref()?.borrow().clone();
        Some(ContainerStatus {
            container_id: self.task.to_string(),
            pid: if ended.is_none() { container.number } else { 0 },
            exit_code: ended.map(|exit| exit.code),
            oom_killed: false,
            ports: vec![],
        })
    }

    fn problem(&self) -> watch::Receiver<String> {
        watch::channel(String::new()).1
    }

    fn logs(&self, options: LogOptions) -> LogStream {
        let line = LogLine {
            timestamp: Timestamp::now(),
            stream: LogStreamName::Stdout,
            text: format!("hello from {}", self.machine.hostname).into_bytes(),
            is_partial: false,
            details: Default::default(),
        };
        let first = futures::stream::iter(options.stdout.then(|| Ok(vec![line])));
        if options.follow {
            let caught_up = futures::stream::iter([Ok(vec![])]);
            let more = futures::stream::pending();
            first.chain(caught_up).chain(more).boxed()
        } else {
            first.boxed()
        }
    }
}
