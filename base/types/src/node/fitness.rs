//! Reasons why a ready node cannot run tasks: its disk, or a missing cgroup controller. Both
//! change rarely, so they are part of the node's description.

use crate::Node;
use crate::resources::ResourceRequirements;

/// The state of the file system that has the images and containers of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskState {
    #[default]
    Usable,
    /// It is nearly full, although the node has removed all that it may. Only tasks that have run
    /// on the node start there again.
    Full,
    /// It refuses all writes, usually after an error of the device.
    ReadOnly,
    /// It cannot hold the writable layers of overlayfs.
    Unfit,
}

/// A cgroup controller that enforces the limits of services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CgroupController {
    Cpu,
    Memory,
    Pids,
}

impl CgroupController {
    pub const ALL: [Self; 3] = [Self::Cpu, Self::Memory, Self::Pids];

    /// The name that the kernel uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Cpu => "cpu",
            Self::Memory => "memory",
            Self::Pids => "pids",
        }
    }

    /// Whether a task with these resources cannot start without the controller.
    #[must_use]
    pub fn is_needed_for(self, resources: &ResourceRequirements) -> bool {
        match self {
            Self::Cpu => resources.limits.nano_cpus > 0 || resources.cpu.shares > 0,
            Self::Memory => resources.limits.memory_bytes > 0,
            Self::Pids => resources.limits.pids > 0,
        }
    }
}

impl Node {
    #[must_use]
    pub fn disk(&self) -> DiskState {
        self.description.as_ref().map_or(DiskState::Usable, |description| description.disk)
    }

    /// A controller that a task with these resources needs, and that the node lacks.
    #[must_use]
    pub fn missing_controller(&self, resources: &ResourceRequirements) -> Option<CgroupController> {
        let missing = &self.description.as_ref()?.missing_controllers;
        missing.iter().copied().find(|controller| controller.is_needed_for(resources))
    }
}
