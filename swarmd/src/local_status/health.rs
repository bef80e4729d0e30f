//! Health of this node: the problems of its state, certificate and disk, with their remedies.

use types::finding::{Check, Finding};
use types::{NodeRole, Timestamp};

use crate::LocalNodeStatus;
use crate::local_status::LocalNodeState;

/// Facts that determine the health of a node.
pub(crate) struct Facts<'a> {
    pub(crate) status: &'a LocalNodeStatus,
    /// Whether the agent has a session with the leader.
    pub(crate) is_connected: bool,
    /// Whether the Raft group has a leader, as far as this manager knows.
    pub(crate) has_leader: bool,
    /// A full or defective disk, because of which the node accepts no new tasks.
    pub(crate) disk: Option<Finding>,
    pub(crate) now: Timestamp,
}

pub(crate) fn problems(facts: Facts<'_>) -> Vec<Finding> {
    let status = facts.status;
    let mut problems = vec![];
    match status.state {
        LocalNodeState::Inactive => problems.push(Finding::error(
            Check::Node,
            "this node is not part of a swarm",
            "run `swarmctl init` or `swarmctl join`",
        )),
        LocalNodeState::Pending => problems.push(Finding::warning(
            Check::Node,
            "the node is still joining the swarm",
            "wait, and see the reason for a delay with `journalctl -u swarmd`",
        )),
        LocalNodeState::Locked => problems.push(Finding::error(
            Check::Node,
            "the manager is locked",
            "run `swarmctl swarm unlock`",
        )),
        LocalNodeState::Error => problems.push(Finding::error(
            Check::Node,
            &status.error,
            "solve this problem; `journalctl -u swarmd` shows what led to it",
        )),
        LocalNodeState::Active => problems.extend(connection_problem(&facts)),
    }
    // A locked manager has no renewal time.
    if let Some(member) = &status.member
        && member.certificate_renewal.is_set()
        && member.certificate_renewal < facts.now
    {
        let expiry = member.certificate_expiry;
        problems.push(Finding::warning(
            Check::Certificate,
            format!("the certificate was not renewed and expires at {expiry}"),
            "check that this node reaches a manager and that its clock is correct",
        ));
    }
    problems.extend(facts.disk);
    problems
}

/// The problem of an active node if the swarm has no leader, or the node does not reach it.
fn connection_problem(facts: &Facts<'_>) -> Option<Finding> {
    let role = facts.status.member.as_ref().map(|member| member.role);
    if role == Some(NodeRole::Manager) && !facts.has_leader {
        return Some(Finding::error(
            Check::Managers,
            "the swarm has no leader: services keep running, but nothing can change",
            "start the other managers: more than half of them must run",
        ));
    }
    if facts.is_connected {
        return None;
    }
    Some(Finding::error(
        Check::Managers,
        "this node has no connection to the leader: its tasks keep running, but do not change",
        "run `swarmctl doctor` here to find the managers that it does not reach, and check the clock",
    ))
}

/// The problems as the text of `/readyz`, with a line for each.
pub(crate) fn as_lines(problems: &[Finding]) -> String {
    let line =
        |finding: &Finding| format!("{}: {}: {}\n", finding.check, finding.problem, finding.remedy);
    problems.iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use types::{ClusterId, NodeId};

    use super::*;
    use crate::NodeMembership;

    /// Returns the names of the checks that fail after `change` to the facts of a healthy node,
    /// whose certificate is due for renewal at time 10.
    fn failed_checks(
        state: LocalNodeState,
        role: NodeRole,
        change: impl Fn(&mut Facts<'_>),
    ) -> Vec<String> {
        let member = NodeMembership {
            node_id: NodeId::from_number(1),
            cluster_id: ClusterId::from_number(1),
            role,
            advertise_addr: String::new(),
            certificate_expiry: Timestamp(20),
            certificate_renewal: Timestamp(10),
        };
        let status = LocalNodeStatus { state, member: Some(member), ..LocalNodeStatus::default() };
        let mut facts = Facts {
            status: &status,
            is_connected: true,
            has_leader: role == NodeRole::Manager,
            disk: None,
            now: Timestamp(9),
        };
        change(&mut facts);
        problems(facts).into_iter().map(|finding| finding.check.to_string()).collect()
    }

    #[test]
    fn lost_leader_lock_full_disk_and_late_renewal_are_problems() {
        use LocalNodeState::{Active, Locked};
        use NodeRole::{Manager, Worker};
        let none: [&str; 0] = [];
        assert_eq!(failed_checks(Active, Worker, |_| ()), none);
        assert_eq!(failed_checks(Active, Manager, |_| ()), none);
        let no_leader = |facts: &mut Facts<'_>| {
            facts.has_leader = false;
            facts.is_connected = false;
        };
        assert_eq!(failed_checks(Active, Manager, no_leader), ["managers"]);
        assert_eq!(failed_checks(Active, Worker, no_leader), ["managers"]);
        let full_disk = |facts: &mut Facts<'_>| {
            facts.disk = Some(Finding::error(Check::Disk, "full", "clean up"))
        };
        assert_eq!(failed_checks(Locked, Manager, full_disk), ["node", "disk"]);
        let renewal_overdue = |facts: &mut Facts<'_>| facts.now = Timestamp(11);
        assert_eq!(failed_checks(Active, Worker, renewal_overdue), ["certificate"]);
    }
}
