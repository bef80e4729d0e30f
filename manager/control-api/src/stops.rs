//! Refuses the changes of nodes and the moves whose stops would leave a service down, or would cost a
//! set a further member.

use store::{State, without_delaying_raft};
use types::Node;
use types::change_plan::{Objection, ObjectionKind};
use types::node::Availability;
use types::reboot::PendingReboot;
use types::service::labels::STOP_ANYWAY;

use crate::{ControlApi, DrainedVolumes, Error};

/// Whether a request may stop tasks against the objections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stopping {
    IfSafe,
    Anyway,
}

impl ControlApi {
    /// Fails if the change of a node has an objection for which nothing would wait.
    pub(crate) fn check_stops(&self, state: &State, old: &Node, new: &Node) -> Result<(), Error> {
        let is_drain = new.spec.availability == Availability::Drain;
        let can_stop_tasks = old.spec.availability != Availability::Drain
            && (is_drain || old.spec.role != new.spec.role || old.spec.labels != new.spec.labels);
        if !can_stop_tasks {
            return Ok(());
        }
        let simulate = || self.plan_node(state, new.clone(), DrainedVolumes::Stay);
        let mut objections = without_delaying_raft(state.tasks_count(), simulate)?.objections;
        objections.retain(|objection| match objection.kind {
            // The leader keeps these tasks on the drained node until the migration has ended.
            ObjectionKind::Migration => !is_drain,
            // The node returns by itself.
            ObjectionKind::NoNode => !PendingReboot::is_marked(&new.spec),
            ObjectionKind::MemberDown | ObjectionKind::Majority => true,
        });
        let moving = if is_drain { moving_remedy(state, old) } else { "" };
        let remedy = format!(
            "{moving}accept that with --stop-anyway, or in Docker's client with --label-add {STOP_ANYWAY}"
        );
        refuse(&objections, &remedy)
    }
}

/// The beginning of the remedy for a refused drain, if the node has volumes that could move.
pub(crate) fn moving_remedy(state: &State, node: &Node) -> &'static str {
    let could_move = !scheduler::movable_volumes(state, node).is_empty();
    if could_move { "take the volumes along with --move-volumes, or " } else { "" }
}

/// Fails if there are objections.
pub(crate) fn refuse(objections: &[Objection], remedy: &str) -> Result<(), Error> {
    if objections.is_empty() {
        return Ok(());
    }
    // The remedy of a waiting task does not apply to a change that is refused.
    let reasons = objections.iter().filter_map(|found| found.reason.split("; to start it").next());
    let reasons = Vec::from_iter(reasons).join("; ");
    Err(Error::Precondition(format!(
        "nothing was changed, because {reasons}. To continue, {remedy}"
    )))
}

/// Whether a node runs the member of a set.
pub(crate) fn has_member(state: &State, node: &Node) -> bool {
    let tasks = state.tasks_on_node(node.id).filter(|task| task.is_runnable());
    let mut services = tasks.filter_map(|task| state.service(task.service_id));
    services.any(|service| !state.set_of(service).is_empty())
}
