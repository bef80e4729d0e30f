//! The containers of this machine: those of tasks, and local ones, which have no service.

mod commit;
mod inspect;
mod lifecycle;
mod list;
mod logs;
mod lookup;
mod processes;
mod signal;
mod statistics;
mod streams;
mod wait;

use std::sync::Arc;

use agent::Files;
use containers::ContainerExecutor;
pub use containers::{ContainerFiles, container_id, endpoint_id, listening};
use events::Journal;
use local::LocalContainers;
pub use local::{Created, LocalContainer, PreparedRun, StopOptions, WaitCondition};
use runtime::Runtime;
use tokio_util::task::TaskTracker;

use crate::{ContainerParts, Error, Parts, required};
pub use commit::Commit;
pub use list::ListOptions;
pub use lookup::FoundContainer;
pub use processes::ProcessList;
use processes::ProcessReader;
use statistics::Measurements;
pub use statistics::{StatisticsQuery, Usage};
pub use streams::Attachment;
pub use wait::Exit;

/// The containers of this machine. Clones share all state.
#[derive(Clone)]
pub struct Containers {
    /// `None` if this node runs no containers, as in simulations.
    parts: Option<ContainerParts>,
    /// The files in which the agent records the tasks that are assigned to this node.
    records: Files,
    events: Journal,
    /// Running `docker commit`s, which unpause their container even if the client disconnects.
    commits: TaskTracker,
    /// The latest resource usage of all containers, which clients share.
    measurements: Arc<Measurements>,
    process_reader: ProcessReader,
}

impl Containers {
    pub(crate) fn new(parts: &Parts) -> Self {
        Self {
            parts: parts.containers.clone(),
            records: parts.records.clone(),
            events: parts.events.clone(),
            commits: TaskTracker::new(),
            measurements: Arc::default(),
            process_reader: ProcessReader::default(),
        }
    }

    fn executor(&self) -> Result<&ContainerExecutor, Error> {
        Ok(&required(self.parts.as_ref())?.executor)
    }

    fn local(&self) -> Result<&LocalContainers, Error> {
        Ok(&required(self.parts.as_ref())?.local)
    }

    fn runtime(&self) -> Result<&Runtime, Error> {
        self.executor().map(ContainerExecutor::runtime)
    }
}
