//! Simulated machine that outlives its agents.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use executor::testing::SimulatedExecutor;
use executor::{Controller, Error, Exit, LogStream};
use futures::StreamExt;
use parking_lot::Mutex;
use tokio::sync::watch;
use types::logs::{LogLine, LogOptions, LogStreamName};
use types::node::NodeDescription;
use types::task::ContainerStatus;
use types::{Task, TaskId, Timestamp};

#[derive(Default)]
pub(super) struct Machine {
    containers: Mutex<BTreeMap<TaskId, Arc<Container>>>,
    /// Requests in order, such as `start 3`.
    requests: Mutex<Vec<String>>,
    /// Errors for the next requests of a kind.
    errors: Mutex<Vec<(&'static str, Error)>>,
    /// Number of the next requests that panic.
    pub(super) panics: Mutex<usize>,
    /// While set, `prepare` never completes.
    hangs: Mutex<bool>,
    pub(super) description: Mutex<NodeDescription>,
    /// The problem of every task.
    pub(super) problem: watch::Sender<String>,
}

struct Container {
    exit: watch::Sender<Option<i32>>,
}

impl Machine {
    /// Ends a container as if its program had exited.
    pub(super) fn exit(&self, task: u128, code: i32) {
        let containers = self.containers.lock();
        containers[&TaskId::from_number(task)].exit.send_replace(Some(code));
    }

    pub(super) fn fail_next(&self, request: &'static str, error: Error) {
        self.errors.lock().push((request, error));
    }

    pub(super) fn hang_in_prepare(&self, hangs: bool) {
        *self.hangs.lock() = hangs;
    }

    /// Requests since the last call.
    pub(super) fn requests(&self) -> Vec<String> {
        std::mem::take(&mut *self.requests.lock())
    }

    pub(super) fn has_container(&self, task: u128) -> bool {
        self.containers.lock().contains_key(&TaskId::from_number(task))
    }

    fn note(&self, request: &'static str, task: TaskId) -> Result<(), Error> {
        let number = (0..100).find(|n| TaskId::from_number(*n) == task).expect("a test's task");
        self.requests.lock().push(format!("{request} {number}"));
        let panics = {
            let mut left = self.panics.lock();
            let before = *left;
            *left = before.saturating_sub(1);
            before
        };
        assert_eq!(panics, 0, "on purpose");
        let mut errors = self.errors.lock();
        match errors.iter().position(|(name, _)| *name == request) {
            Some(index) => Err(errors.remove(index).1),
            None => Ok(()),
        }
    }
}

/// An executor on the machine, as in a new process.
pub(super) struct Sim(pub(super) Arc<Machine>);

impl SimulatedExecutor for Sim {
    fn describe(&self) -> NodeDescription {
        self.0.description.lock().clone()
    }
    fn controller(&self, task: Arc<Task>) -> Arc<dyn Controller> {
        Arc::new(SimController { machine: self.0.clone(), id: task.id })
    }
    fn retain(&self, known: &BTreeSet<TaskId>) {
        let mut containers = self.0.containers.lock();
        containers.retain(|id, _| known.contains(id));
    }
}

struct SimController {
    machine: Arc<Machine>,
    id: TaskId,
}

impl SimController {
    fn container(&self) -> Option<Arc<Container>> {
        self.machine.containers.lock().get(&self.id).cloned()
    }
}

#[boxed::future]
impl Controller for SimController {
    async fn update(&self, _: Arc<Task>) -> Result<(), Error> {
        Ok(())
    }
    async fn prepare(&self) -> Result<(), Error> {
        self.machine.note("prepare", self.id)?;
        while *self.machine.hangs.lock() {
            tokio::time::sleep(std::time::Duration::from_millis(5)).await;
        }
        let container = Arc::new(Container { exit: watch::Sender::new(None) });
        self.machine.containers.lock().entry(self.id).or_insert(container);
        Ok(())
    }
    async fn start(&self) -> Result<(), Error> {
        self.machine.note("start", self.id)
    }
    async fn wait(&self) -> Result<Exit, Error> {
        self.machine.note("wait", self.id)?;
        let gone = || Error::Fatal("the container is gone".to_owned());
        let mut exit = self.container().ok_or_else(gone)?.exit.subscribe();
        let code = exit.wait_for(Option::is_some).await.map_err(|_| gone())?.unwrap();
        Ok(Exit { code, reason: String::new() })
    }
    async fn shutdown(&self) -> Result<(), Error> {
        self.machine.note("shutdown", self.id)?;
        if let Some(container) = self.container() {
            container.exit.send_replace(Some(143));
        }
        Ok(())
    }
    async fn terminate(&self) -> Result<(), Error> {
        self.machine.note("terminate", self.id)
    }
    async fn remove(&self) -> Result<(), Error> {
        self.machine.note("remove", self.id)?;
        self.machine.containers.lock().remove(&self.id);
        Ok(())
    }
    fn status(&self) -> Option<ContainerStatus> {
        let container = self.container()?;
        let exit_code = *container.exit.borrow();
        Some(ContainerStatus { pid: 1, exit_code, ..ContainerStatus::default() })
    }
    fn problem(&self) -> watch::Receiver<String> {
        self.machine.problem.subscribe()
    }
    /// Ten lines of 1000 bytes, two at a time, then with `follow` the end of the container. The lines of
    /// several tasks alternate.
    fn logs(&self, options: LogOptions) -> LogStream {
        let Some(container) = self.container() else {
            return Box::pin(futures::stream::empty());
        };
        let mut numbers = (0..100).filter(|number| TaskId::from_number(*number) == self.id);
        let number = numbers.next().expect("a test's task") as u64;
        let line = |at| LogLine {
            timestamp: Timestamp(at),
            stream: LogStreamName::Stdout,
            text: vec![b'x'; 1000],
            is_partial: false,
            details: Default::default(),
        };
        let times = (0..10).map(|line| 100 * (line / 2) + number);
        let lines = times.filter(|at| *at >= options.since.0).map(line).collect();
        let end = futures::stream::once(async move {
            if options.follow {
                drop(container.exit.subscribe().wait_for(Option::is_some).await);
            }
            Ok(vec![])
        });
        Box::pin(futures::stream::iter([Ok(lines), Ok(vec![])]).chain(end))
    }
}
