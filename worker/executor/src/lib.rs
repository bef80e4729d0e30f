//! Interface between the agent and the runtime, and the state machine of a task.
//!
//! An [`Executor`] represents the machine, [`NodeNetworks`] its networks, and a [`Controller`] one
//! task on it. [`step`] advances a task by one state; the agent calls it repeatedly and reports the
//! results. This crate performs no I/O and has no timers.

mod content;
mod controller;
mod error;
mod executor;
mod images;
mod networks;
mod statistics;
mod step;
pub mod testing;

pub use content::{Content, ContentError, Contents, Data, Opened};
pub use controller::{Controller, Exit, LogReader, LogStream, RemovedTask};
pub use error::Error;
pub use executor::Executor;
pub use images::{ImageSource, ImageSources, RemovableImage, SignatureSources, WantedImage};
pub use networks::{ConnectedContainers, DeadPeers, NodeNetworks};
pub use statistics::{ContainerStatistics, NetworkStatistics, ProxyStatistics, RouteStatistics};
pub use step::{Action, Outcome, RETRY_DELAY, action, step};
