//! Measurements of memory. Nodes send them to the leader, which does not store them.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::{NodeId, ServiceId, TaskId};

/// The memory for the containers of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeMemory {
    pub total_bytes: u64,
    /// The part that is unused, or only caches files.
    pub free_bytes: u64,
}

/// The last measurement of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemoryReport {
    pub node: NodeMemory,
    /// The bytes of each task, without cached files.
    pub tasks: BTreeMap<TaskId, u64>,
    /// The bytes of the largest task of each service.
    pub services: BTreeMap<ServiceId, u64>,
}

/// The reports that the dispatcher receives and the scheduler reads. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct MemoryReports(Arc<Mutex<Arc<ReportsByNode>>>);

pub type ReportsByNode = BTreeMap<NodeId, Arc<MemoryReport>>;

impl MemoryReports {
    /// The present reports, which later changes do not affect.
    #[must_use]
    pub fn current(&self) -> Arc<ReportsByNode> {
        Arc::clone(&self.0.lock())
    }

    pub fn change(&self, change: impl FnOnce(&mut ReportsByNode)) {
        change(Arc::make_mut(&mut self.0.lock()));
    }
}
