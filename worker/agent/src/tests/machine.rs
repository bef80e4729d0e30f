//! Simulated machine that outlives its agents, records their requests, and can make them fail.

use std::sync::Arc;

use executor::testing::{SimulatedContainers, SimulatedExecutor};
use executor::{Error, LogStream};
use futures::StreamExt;
use parking_lot::Mutex;
use tokio::sync::watch;
use types::logs::{LogLine, LogOptions, LogStreamName};
use types::node::NodeDescription;
use types::{TaskId, Timestamp};

#[derive(Default)]
pub(super) struct Machine {
    containers: SimulatedContainers,
    /// Requests in order, each as its kind and the number of its task, such as `start 3`.
    requests: Mutex<Vec<String>>,
    /// Errors for the next requests of a kind.
    errors: Mutex<Vec<(&'static str, Error)>>,
    /// The last assignment that a controller has received after its creation.
    pub(super) last_update: Mutex<Option<Arc<types::Task>>>,
    pub(super) panics_left: Mutex<usize>,
    hangs_in_prepare: Mutex<bool>,
    pub(super) description: Mutex<NodeDescription>,
    /// The problem that every task reports while it continues to run; empty for none.
    pub(super) problem: watch::Sender<String>,
    pub(super) kept_logs: Mutex<Vec<executor::RemovedTask>>,
}

impl Machine {
    /// Ends a container as if its program had exited.
    pub(super) fn exit(&self, task: u128, code: i32) {
        assert!(self.has_container(task), "task {task} has no container");
        self.containers.end(TaskId::from_number(task), code);
    }

    pub(super) fn fail_next(&self, request: &'static str, error: Error) {
        self.errors.lock().push((request, error));
    }

    pub(super) fn hang_in_prepare(&self) {
        *self.hangs_in_prepare.lock() = true;
    }

    /// Requests since the last call.
    pub(super) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut *self.requests.lock())
    }

    /// Every container has a channel for its exit code, whether it has exited or not.
    pub(super) fn has_container(&self, task: u128) -> bool {
        self.containers.exit_code(TaskId::from_number(task)).is_some()
    }
}

/// The number from which a test has created this ID.
fn number_of(task: TaskId) -> u64 {
    let has_this_id = |number: &u64| TaskId::from_number(u128::from(*number)) == task;
    (0..100).find(has_this_id).expect("tests number their tasks below 100")
}

/// An executor on the machine. Each agent gets a new one, and finds the containers of the last.
#[derive(Clone)]
pub(super) struct MachineExecutor(pub(super) Arc<Machine>);

impl SimulatedExecutor for MachineExecutor {
    fn containers(&self) -> &SimulatedContainers {
        &self.0.containers
    }

    fn describe(&self) -> NodeDescription {
        self.0.description.lock().clone()
    }

    fn on_update(&self, task: Arc<types::Task>) {
        *self.0.last_update.lock() = Some(task);
    }

    fn on_request(&self, request: &'static str, task: TaskId) -> Result<(), Error> {
        let Self(machine) = self;
        machine.requests.lock().push(format!("{request} {}", number_of(task)));
        let mut panics_left = machine.panics_left.lock();
        if *panics_left > 0 {
            *panics_left -= 1;
            panic!("on purpose");
        }
        let mut errors = machine.errors.lock();
        match errors.iter().position(|(kind, _)| *kind == request) {
            Some(index) => Err(errors.remove(index).1),
            None => Ok(()),
        }
    }

    fn kept_logs(&self) -> Vec<executor::RemovedTask> {
        self.0.kept_logs.lock().clone()
    }

    fn hangs_in_prepare(&self) -> bool {
        *self.0.hangs_in_prepare.lock()
    }

    fn problem(&self) -> watch::Receiver<String> {
        self.0.problem.subscribe()
    }

    /// Ten lines of 1000 bytes, at the times 0, 0, 100, 100 and so on, plus the number of the task.
    /// So the lines of several tasks alternate, and a tail can begin between two lines of one time.
    fn logs(&self, task: TaskId, options: LogOptions) -> LogStream {
        let Some(mut exit_code) = self.0.containers.exit_code(task) else {
            return Box::pin(futures::stream::empty());
        };
        if let Some((_, error)) = self.0.errors.lock().pop_if(|(request, _)| *request == "logs") {
            return Box::pin(futures::stream::iter([Err(error)]));
        }
        let line = |at| LogLine {
            timestamp: Timestamp(at),
            stream: LogStreamName::Stdout,
            text: vec![b'x'; 1000],
            is_partial: false,
            details: Default::default(),
        };
        let times = (0..10).map(|index| 100 * (index / 2) + number_of(task));
        let lines = times.filter(|at| *at >= options.since.0).map(line).collect();
        // With `follow`, the log ends when the container exits, or its removal fails the wait.
        let end = futures::stream::once(async move {
            if options.follow {
                drop(exit_code.wait_for(Option::is_some).await);
            }
            Ok(vec![])
        });
        // The first empty batch marks the end of the existing lines. That of `end` only delays.
        Box::pin(futures::stream::iter([Ok(lines), Ok(vec![])]).chain(end))
    }
}
