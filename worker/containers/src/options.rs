//! Options of the container executor.

use std::path::PathBuf;
use std::sync::Arc;

use events::Journal;
use image::ImageStore;
use image_transfer::{ImagePermissions, ImagePuller};
use network_services::Networks;
use runtime::ProgramSource;
use runtime::user_namespace::IdRange;
use types::finding::Finding;
use types::{Labels, LogDriver};
use volume::VolumeStore;

use crate::NodeResources;

/// Options of a [`crate::ContainerExecutor`].
#[derive(Clone)]
pub struct Options {
    /// Directory for container state, created with mode 0700. Its file system must support
    /// overlayfs upper layers.
    pub state_dir: PathBuf,
    /// Directory for the records from which a restarted daemon learns about running containers,
    /// created with mode 0700. It is on a tmpfs, because they are only needed while containers run.
    pub run_dir: PathBuf,
    /// The program that becomes the parent process of each container.
    pub shim: ProgramSource,
    /// Parent cgroup of the containers, relative to the root of each hierarchy. Nodes on the same
    /// machine need different ones.
    pub cgroup_parent: String,
    /// Host IDs to which the containers' users are mapped; `None` for the host's user namespace.
    pub userns_remap: Option<IdRange>,
    /// Whether containers have SELinux labels, if the node supports them.
    pub selinux_enabled: bool,
    pub networks: Arc<Networks>,
    pub images: ImageStore,
    /// Downloads missing images. Without it, tasks can only use images on the node.
    pub puller: Option<ImagePuller>,
    pub volumes: VolumeStore,
    /// Images that other nodes may read.
    pub image_permissions: ImagePermissions,
    pub hostname: String,
    /// Labels from the daemon's options, which are reported in the description of the node.
    pub engine_labels: Labels,
    /// Generic resources, such as GPUs.
    pub resources: NodeResources,
    /// Receives the events of containers.
    pub events: Journal,
    /// Log driver of tasks without their own.
    pub log_driver: LogDriver,
    /// Problems of the daemon's configuration, which `swarmctl doctor` reports.
    pub warnings: Vec<Finding>,
}
