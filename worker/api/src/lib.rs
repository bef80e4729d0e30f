//! The API of a machine: its containers, images, volumes, plugins, networks and builds.
//!
//! Both front ends, gRPC and Docker's API, call [`MachineApi`], so each rule exists once. It takes
//! and returns domain types, fails with one [`Error`], and knows no protocol. Each module exports
//! the types of its arguments and results, so that front ends need no other crate of `worker`.
//!
//! | background work | ends |
//! |---|---|
//! | commit of a container | when the image exists, even if the client disconnects |
//! | export of a volume | when its containers are unpaused, even if the client disconnects |
//! | save before a deployment | when its copies are in the trash, which can be after the response |

pub mod builds;
pub mod containers;
mod error;
pub mod images;
pub mod networks;
pub mod plugins;
pub mod volumes;

use std::sync::Arc;

use ::containers::ContainerExecutor;
use agent::Files;
use builder::Builder;
use events::Journal;
use image::ImageStore;
use image_transfer::ImagePuller;
use local::LocalContainers;
use volume::VolumeStore;

pub use ::containers::cdi;
pub use error::{Error, ErrorKind};

/// The operations of users on this machine. Clones share all state.
#[derive(Clone)]
pub struct MachineApi {
    pub containers: containers::Containers,
    pub images: images::Images,
    pub volumes: volumes::Volumes,
    pub plugins: plugins::Plugins,
    pub networks: networks::Networks,
    pub builds: builds::Builds,
}

/// The components on which a [`MachineApi`] works.
pub struct Parts {
    /// `None` if the node runs no containers, as in simulations. Images and volumes still work.
    pub containers: Option<ContainerParts>,
    /// The files in which the agent records the tasks that are assigned to this node.
    pub records: Files,
    pub images: ImageStore,
    pub puller: ImagePuller,
    pub registry: registry::Client,
    pub volumes: VolumeStore,
    /// Receives the events of this machine.
    pub events: Journal,
}

/// The components of a machine that runs containers.
#[derive(Clone)]
pub struct ContainerParts {
    pub executor: ContainerExecutor,
    /// Containers without a service.
    pub local: LocalContainers,
    pub builder: Builder,
    pub plugins: plugin::Plugins,
    pub networks: Arc<network_services::Networks>,
    pub schedules: volumes::schedules::Schedules,
}

impl MachineApi {
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        Self {
            containers: containers::Containers::new(&parts),
            images: images::Images::new(&parts),
            networks: networks::Networks { parts: parts.containers.clone() },
            volumes: volumes::Volumes::new(&parts),
            plugins: plugins::Plugins { parts: parts.containers.clone() },
            builds: builds::Builds { parts: parts.containers },
        }
    }

    /// The type of the file system that has the containers, such as `ext4`.
    pub fn file_system(&self) -> Option<String> {
        self.builds.parts.as_ref()?.executor.disk().file_system()
    }
}

fn require_container_parts(parts: Option<&ContainerParts>) -> Result<&ContainerParts, Error> {
    parts.ok_or_else(|| ErrorKind::Unsupported.error("this node runs no containers"))
}
