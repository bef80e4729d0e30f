//! Everything that requests use.

use std::path::PathBuf;
use std::sync::Arc;

use worker::Engine;

use crate::Daemon;

/// The parts of the daemon that answer requests.
pub struct Parts {
    pub daemon: Arc<dyn Daemon>,
    pub images: worker::NodeImages,
    pub volumes: worker::VolumeStore,
    pub builds: crate::Builds,
    pub engine: Engine,
    pub containers: crate::sessions::Containers,
    /// Events of this machine.
    pub events: worker::events::Journal,
    /// Directory with the state of the daemon.
    pub state_dir: PathBuf,
}
