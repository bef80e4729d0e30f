//! Consequences of leaving the swarm.

use manager::raft::Status;

/// Explains why a manager requires `--force` to leave.
pub(crate) fn warning(status: &Status) -> String {
    let voters = status.members.iter().filter(|member| member.voter);
    let (own, others): (Vec<_>, Vec<_>) = voters.partition(|voter| voter.id == status.member_id);
    if own.is_empty() {
        return "this node is joining as a manager, and has no vote yet: use --force".to_owned();
    }
    let other_voters = others.len();
    let reachable_voters = others.iter().filter(|voter| voter.reachable).count();
    let remaining_quorum = other_voters / 2 + 1;
    let mut text = "this node is a manager, and leaving removes it from the Raft group".to_owned();
    if other_voters == 0 {
        text.push_str("; it is the last manager, so all state of the swarm is erased: use --force");
        return text;
    }
    if reachable_voters < remaining_quorum {
        text.push_str(&format!(
            "; {reachable_voters} of the {other_voters} other managers can be reached, so the \
             swarm would be left without a quorum"
        ));
    } else if other_voters == 2 {
        text.push_str("; two managers would remain, and losing either one loses quorum");
    } else if status.is_leader {
        text.push_str("; it is the current leader");
    }
    text.push_str(": demote it first, or use --force");
    text
}

#[cfg(test)]
mod tests {
    use manager::raft::Member;

    use super::*;

    /// The status of the member with the ID 1. `members` are the voters, as (ID, is reachable).
    fn status(members: &[(u64, bool)], is_leader: bool) -> Status {
        let member = |(id, reachable): &(u64, bool)| Member {
            id: *id,
            addr: format!("10.0.0.{id}:2377"),
            voter: true,
            reachable: *reachable,
        };
        Status {
            member_id: 1,
            is_leader,
            members: members.iter().map(member).collect(),
            ..Status::default()
        }
    }

    #[test]
    fn warning_names_the_consequences() {
        let leader = |members: &[(u64, bool)]| status(members, true);
        let follower = |members: &[(u64, bool)]| status(members, false);
        for (status, expected, can_demote) in [
            (leader(&[(1, true)]), "last manager", false),
            (follower(&[]), "no vote yet", false),
            (leader(&[(1, true), (2, false), (3, true)]), "without a quorum", true),
            (leader(&[(1, true), (2, true), (3, true)]), "two managers", true),
            (leader(&[(1, true), (2, true)]), "current leader", true),
            (follower(&[(1, true), (2, true)]), "is a manager", true),
        ] {
            let text = warning(&status);
            assert!(text.contains(expected), "{text}");
            assert!(text.ends_with("--force"), "{text}");
            assert_eq!(text.contains("demote it first"), can_demote, "{text}");
        }
    }
}
