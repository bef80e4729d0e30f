//! Keeps a task on the node of its sidecar, the service whose network namespace it joins.
//!
//! Both belong to one [group](crate::groups), so the sidecar prefers a node that suits both. Unlike
//! other members, they are useless apart: the task follows its sidecar, and that follows the task's
//! data.

use std::collections::BTreeSet;

use store::State;
use types::{NodeId, Task, TaskState};
use volumes::{Placement, Volumes};

use crate::filter::{RejectionCounts, Requirements};
use crate::load::{Loads, PlannedNode};

/// The demand of a sidecar on a task, or of its guests on a sidecar.
pub(crate) enum Tie<'t> {
    Free,
    To(BTreeSet<NodeId>),
    /// The sidecar is about to get its node.
    Soon,
    /// The task waits for the service with this name.
    Blocked {
        sidecar: &'t str,
        problem: SidecarProblem,
    },
}

/// Why a task cannot join its sidecar.
#[derive(Clone, Copy)]
pub(crate) enum SidecarProblem {
    Missing,
    WithoutNode,
    /// Its node lacks the data of the task.
    AwayFromData,
}

impl SidecarProblem {
    pub(crate) fn describe(self, sidecar: &str) -> String {
        match self {
            Self::Missing => format!("its sidecar {sidecar} does not exist: deploy it again"),
            Self::WithoutNode => format!("waiting for its sidecar {sidecar}, which has no node"),
            Self::AwayFromData => format!(
                "its sidecar {sidecar} runs on a node without its data: run `swarmctl service \
                 update --force {sidecar}`, or move the volumes of both to one node"
            ),
        }
    }
}

/// `own` is the placement that the task has by its data.
pub(crate) fn tie<'s, 't>(
    state: &'s State,
    volumes: &Volumes<'s>,
    task: &'t Task,
    own: Option<&Placement>,
) -> Tie<'t> {
    let Some(service) = state.service(task.service_id) else { return Tie::Free };
    let Some(name) = task.spec.sidecar() else {
        if own.is_some() || !task.spec.is_sidecar() {
            return Tie::Free;
        }
        let guests = volumes.guests(service);
        let data = guests.filter_map(|guest| volumes.placement_of_member(guest, None));
        let nodes = data.reduce(Placement::and).map(|common| common.nodes);
        return nodes.filter(|nodes| !nodes.is_empty()).map_or(Tie::Free, Tie::To);
    };
    // The task first waits for its data, for example during a move.
    if own.is_some_and(|own| own.nodes.is_empty()) {
        return Tie::Free;
    }
    let blocked = |problem| Tie::Blocked { sidecar: name, problem };
    let Some(sidecar) = volumes.sidecar(service, name) else {
        return blocked(SidecarProblem::Missing);
    };
    let all = state.tasks_of_service(sidecar.id);
    let tasks: Vec<_> =
        all.filter(|other| other.is_runnable() && !other.status.state.is_terminal()).collect();
    let assigned = tasks.iter().filter(|other| other.status.state >= TaskState::Assigned);
    let mut nodes: BTreeSet<NodeId> = assigned.filter_map(|other| other.node_id).collect();
    if nodes.is_empty() {
        // The scheduler stores an error in each task for which it has found no node.
        let is_undecided = tasks.iter().any(|other| other.status.err.is_empty());
        return if is_undecided { Tie::Soon } else { blocked(SidecarProblem::WithoutNode) };
    }
    nodes.retain(|node| own.is_none_or(|own| own.nodes.contains(node)));
    if nodes.is_empty() {
        return blocked(SidecarProblem::AwayFromData);
    }
    Tie::To(nodes)
}

/// The reason why none of the `nodes` to which a task is tied can take it.
pub(crate) fn explain(
    state: &State,
    loads: &Loads,
    nodes: &BTreeSet<NodeId>,
    requirements: &Requirements<'_>,
) -> String {
    let nodes = || nodes.iter().filter_map(|id| state.node(*id));
    let names: Vec<_> = nodes().map(|node| node.hostname()).collect();
    let planned = nodes().map(|node| PlannedNode::new(node, loads));
    let reason = RejectionCounts::of(requirements, planned).explain();
    format!("{reason}: it shares its network with a service on node {}", names.join(", "))
}
