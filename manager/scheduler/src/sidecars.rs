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
pub(crate) enum Tie {
    Free,
    To(BTreeSet<NodeId>),
    /// The sidecar is about to get its node.
    Soon,
    /// The reason why the task waits.
    Blocked(String),
}

/// `own` is the placement that the task has by its data.
pub(crate) fn tie<'s>(
    state: &'s State,
    volumes: &Volumes<'s>,
    task: &Task,
    own: Option<&Placement>,
) -> Tie {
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
    let sidecar = volumes.sidecar(service, name);
    let all = sidecar.into_iter().flat_map(|sidecar| state.tasks_of_service(sidecar.id));
    let tasks: Vec<_> =
        all.filter(|other| other.is_runnable() && !other.status.state.is_terminal()).collect();
    let assigned = tasks.iter().filter(|other| other.status.state >= TaskState::Assigned);
    let mut nodes: BTreeSet<NodeId> = assigned.filter_map(|other| other.node_id).collect();
    if nodes.is_empty() {
        return match sidecar {
            Some(_) if tasks.iter().any(|other| other.status.err.is_empty()) => Tie::Soon,
            Some(_) => Tie::Blocked(format!("waiting for its sidecar {name}, which has no node")),
            None => Tie::Blocked(format!("its sidecar {name} does not exist: deploy it again")),
        };
    }
    nodes.retain(|node| own.is_none_or(|own| own.nodes.contains(node)));
    if nodes.is_empty() {
        return Tie::Blocked(format!(
            "its sidecar {name} runs on a node without its data: run `swarmctl service update \
             --force {name}`, or move the volumes of both to one node"
        ));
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
