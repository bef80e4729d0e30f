//! Estimates from the measurements of nodes where a task fits, with or without a reservation.
//!
//! A task is expected to need as much as the largest measured task of its service. Nodes on which
//! that does not fit come last. Only a stand-in is kept from them, until the node of the task for
//! which it stands in is down. Without measurements, everything fits.

use std::cell::RefCell;
use std::collections::HashMap;
use std::sync::Arc;

use store::State;
use types::memory::{MemoryReport, ReportsByNode};
use types::{NodeId, ServiceId, Task, TaskState};

use crate::load::is_active;

/// The total memory of a node, divided by this number, should stay free.
const MARGIN_DIVISOR: u64 = 20;

/// The estimates of one plan. They are computed at their first use.
pub(crate) struct Memory<'a> {
    state: &'a State,
    reports: Arc<ReportsByNode>,
    needs: RefCell<HashMap<ServiceId, u64>>,
    /// The bytes that are left on each node, after the assignments of this plan.
    room: RefCell<HashMap<NodeId, i128>>,
}

impl<'a> Memory<'a> {
    pub(crate) fn new(state: &'a State, reports: Arc<ReportsByNode>) -> Self {
        Self { state, reports, needs: RefCell::default(), room: RefCell::default() }
    }

    /// The bytes that a task of the service is expected to use.
    fn need(&self, service: ServiceId) -> u64 {
        let measured = self.reports.values().filter_map(|report| report.services.get(&service));
        let mut needs = self.needs.borrow_mut();
        *needs.entry(service).or_insert_with(|| measured.copied().max().unwrap_or(0))
    }

    pub(crate) fn fits(&self, service: ServiceId, node: NodeId) -> bool {
        self.room_on(node).is_none_or(|room| room >= i128::from(self.need(service)))
    }

    /// Counts a task that this plan assigns.
    pub(crate) fn assign(&self, service: ServiceId, node: NodeId) {
        if let Some(room) = self.room_on(node) {
            self.room.borrow_mut().insert(node, room - i128::from(self.need(service)));
        }
    }

    fn room_on(&self, node: NodeId) -> Option<i128> {
        let report = self.reports.get(&node)?;
        Some(*self.room.borrow_mut().entry(node).or_insert_with(|| self.estimate(node, report)))
    }

    /// The free memory of a node once its new tasks have started, and its old ones have stopped.
    fn estimate(&self, node: NodeId, report: &MemoryReport) -> i128 {
        let expected = |task: &Arc<Task>| match report.tasks.get(&task.id) {
            _ if task.is_local() => report.tasks.get(&task.id).copied().unwrap_or(0),
            _ if !is_active(task) || !task.holds_resources() => 0,
            Some(bytes) if task.status.state == TaskState::Running => *bytes,
            Some(_) | None => self.need(task.service_id),
        };
        let measured: i128 = report.tasks.values().copied().map(i128::from).sum();
        let planned: i128 = self.state.tasks_on_node(node).map(expected).map(i128::from).sum();
        let margin = report.node.total_bytes / MARGIN_DIVISOR;
        i128::from(report.node.free_bytes) + measured - planned - i128::from(margin)
    }
}
