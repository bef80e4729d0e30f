//! Plans the steps that make the Raft group match the store, without any I/O.
//!
//! A node object *declares* a Raft member by storing its ID and address. That member belongs to the
//! group while the desired role of the node, `spec.role`, is manager. A demotion sets it to worker:
//! the plan then removes the member, and next releases the node, which changes its actual `role`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft::{Member, Status};
use tokio::time::Instant;
use types::{Node, NodeId, NodeRole};

/// Time after which a member that no node object has declared is removed. This daemon declares a
/// member before it joins, but a manager of another version may add it first.
pub(crate) const UNDECLARED_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    /// Complete a change of the voters that a previous leader began.
    Complete,
    /// Record that the node no longer has a Raft member, and make a demoted node a worker.
    Release(NodeId),
    /// Remove the member with this Raft ID.
    Remove(u64),
    /// Add a member as a learner, and promote it after it has caught up.
    Add { id: u64, addr: String },
}

/// Tracks the members that no node object declares, and when each is due for removal.
#[derive(Debug, Default)]
pub(crate) struct Undeclared {
    removals: BTreeMap<u64, Instant>,
    /// The members that were declared at the last plan.
    declared: BTreeSet<u64>,
}

impl Undeclared {
    pub(crate) fn next_removal(&self) -> Option<Instant> {
        self.removals.values().min().copied()
    }

    /// Schedules the removal of undeclared members. One that was declared before is removed at
    /// once: its node declares a new ID or is gone, yet it would still count for the quorum.
    fn update(&mut self, undeclared: &BTreeSet<u64>, declared: BTreeSet<u64>, now: Instant) {
        self.removals.retain(|id, _| undeclared.contains(id));
        for id in undeclared {
            let timeout =
                if self.declared.contains(id) { Duration::ZERO } else { UNDECLARED_TIMEOUT };
            self.removals.entry(*id).or_insert(now + timeout);
        }
        self.declared = declared;
    }

    fn is_due(&self, id: u64, now: Instant) -> bool {
        self.removals.get(&id).is_some_and(|at| *at <= now)
    }
}

/// Returns the necessary steps, the most urgent first. Each of them is safe on its own, but the
/// group changes with each step: plan again after the first one. `is_removed` returns whether a
/// Raft ID has ever been removed from the group.
pub(crate) fn plan<'a>(
    group: &Status,
    is_removed: impl Fn(u64) -> bool,
    nodes: impl Iterator<Item = &'a Node>,
    undeclared: &mut Undeclared,
    now: Instant,
) -> Vec<Step> {
    if group.is_changing {
        return vec![Step::Complete];
    }
    let members: BTreeMap<u64, &Member> =
        group.members.iter().map(|member| (member.id, member)).collect();
    let mut undeclared_ids: BTreeSet<u64> = members.keys().copied().collect();
    let mut releases = vec![];
    let mut additions = vec![];
    let mut removal_ids = BTreeSet::new();
    let mut declared_ids = BTreeSet::new();
    for node in nodes {
        let should_be_worker = node.spec.role == NodeRole::Worker;
        let Some(declaration) = &node.manager_status else {
            if should_be_worker && node.role == NodeRole::Manager {
                releases.push(Step::Release(node.id));
            }
            continue;
        };
        let id = declaration.raft_id;
        undeclared_ids.remove(&id);
        declared_ids.insert(id);
        match members.get(&id) {
            Some(_) if should_be_worker => {
                removal_ids.insert(id);
            }
            Some(member) if member.voter => {}
            // A removed ID can never join again, so its declaration is cleared even for a manager.
            None if should_be_worker || is_removed(id) => releases.push(Step::Release(node.id)),
            Some(_) | None => additions.push(Step::Add { id, addr: declaration.addr.clone() }),
        }
    }
    undeclared.update(&undeclared_ids, declared_ids, now);
    removal_ids.extend(undeclared_ids.iter().filter(|id| undeclared.is_due(**id, now)));
    let mut removals: Vec<&Member> = removal_ids.iter().map(|id| members[id]).collect();
    removals.retain(|member| keeps_quorum_without(group, member));
    // Learners and unreachable members go first, because they add nothing to the quorum, and among
    // equals the undeclared ones. The leader goes last, because this ends its leadership.
    removals.sort_by_key(|member| {
        let is_declared = !undeclared_ids.contains(&member.id);
        (member.id == group.member_id, member.voter, member.reachable, is_declared)
    });
    let removal_steps = removals.into_iter().map(|member| Step::Remove(member.id));
    releases.into_iter().chain(removal_steps).chain(additions).collect()
}

/// Whether the reachable voters are a quorum after the removal of a member.
fn keeps_quorum_without(group: &Status, member: &Member) -> bool {
    let voters = || group.members.iter().filter(|other| other.voter && other.id != member.id);
    let reachable = voters().filter(|voter| voter.reachable).count();
    !member.voter || reachable > voters().count() / 2
}

#[cfg(test)]
mod tests;
