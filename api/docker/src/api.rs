//! Everything that requests use.

use std::path::PathBuf;
use std::sync::Arc;

use worker_api::MachineApi;

use crate::Daemon;

/// The parts of the daemon that answer requests.
pub struct Parts {
    pub daemon: Arc<dyn Daemon>,
    pub builds: crate::Builds,
    pub machine: MachineApi,
    pub containers: crate::sessions::Containers,
    /// Events of this machine.
    pub events: ::events::Journal,
    /// Directory with the state of the daemon.
    pub state_dir: PathBuf,
}
