//! The gRPC front end of this machine. It translates messages; [`worker_api::MachineApi`] decides.
//!
//! Each service has a module with a table of its RPCs, and one function for each row.
//!
//! Only `streams` and the debugging shells of builds use the container runtime: they connect a
//! client to a container that the API has selected.
//!
//! A response stream can have a spawned task (see `responder`), which ends with its request.

mod builds;
mod chunks;
mod containers;
mod images;
mod local;
mod networks;
mod plugins;
mod responder;
mod service;
pub mod status;
mod streams;
mod turns;
mod volumes;

pub use builds::BuildsService;
pub use containers::{ContainersService, TasksOnly};
pub use images::ImagesService;
pub use local::LocalContainersService;
pub use networks::NetworksService;
pub use plugins::PluginsService;
pub use streams::ExitCode;
pub use turns::BuildingDeployers;
pub use volumes::VolumesService;
