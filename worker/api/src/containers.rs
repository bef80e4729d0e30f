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

use crate::{ContainerParts, Error, Parts, require_container_parts};
pub use commit::Commit;
pub use list::ListOptions;
pub use lookup::FoundContainer;
pub use processes::ProcessList;
use processes::ReadPermits;
use statistics::LatestMeasurement;
pub use statistics::{RequestCounts, StatisticsQuery, Usage};
pub use streams::AttachTarget;
pub use wait::Exit;

/// The containers of this machine. Clones share all state.
#[derive(Clone)]
pub struct Containers {
    /// `None` if this node runs no containers, as in simulations.
    parts: Option<ContainerParts>,
    /// The files in which the agent records the tasks that are assigned to this node.
    records: Files,
    events: Journal,
    puller: image_transfer::ImagePuller,
    /// Running `docker commit`s, which unpause their container even if the client disconnects.
    commits: TaskTracker,
    /// The latest resource usage of all containers, which clients share.
    latest_measurement: Arc<LatestMeasurement>,
    process_read_permits: ReadPermits,
}

impl Containers {
    pub(crate) fn new(parts: &Parts) -> Self {
        Self {
            parts: parts.containers.clone(),
            records: parts.records.clone(),
            events: parts.events.clone(),
            puller: parts.puller.clone(),
            commits: TaskTracker::new(),
            latest_measurement: Arc::default(),
            process_read_permits: ReadPermits::default(),
        }
    }

    fn executor(&self) -> Result<&ContainerExecutor, Error> {
        Ok(&require_container_parts(self.parts.as_ref())?.executor)
    }

    fn local(&self) -> Result<&LocalContainers, Error> {
        Ok(&require_container_parts(self.parts.as_ref())?.local)
    }

    fn runtime(&self) -> Result<&Runtime, Error> {
        self.executor().map(ContainerExecutor::runtime)
    }
}
