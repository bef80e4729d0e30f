//! The parts of the daemon that the handlers of requests use.

use std::path::PathBuf;
use std::sync::Arc;

use worker_api::MachineApi;
use worker_api::builds::Builder;

use crate::Daemon;

/// The state that all requests share.
pub struct Parts {
    pub daemon: Arc<dyn Daemon>,
    /// The client sessions and cancellations of image builds.
    pub builds: crate::Builds,
    pub machine: MachineApi,
    /// The router to the containers of all nodes, and the open exec and attach sessions.
    pub containers: crate::sessions::Containers,
    /// Events of this machine.
    pub events: ::events::Journal,
    pub state_dir: PathBuf,
}

impl Parts {
    pub(crate) fn builder(&self) -> Result<&Builder, String> {
        self.machine.builds.builder().map_err(|error| error.message)
    }
}
