//! Consequences of leaving the swarm.

use manager::raft::Status;

/// Explains why a manager requires `--force` to leave.
pub(crate) fn warning(status: &Status) -> String {
    let voters: Vec<_> = status.members.iter().filter(|member| member.voter).collect();
    let other_voters = voters.iter().filter(|voter| voter.id != status.member_id).count();
    let others_reachable =
        voters.iter().filter(|voter| voter.id != status.member_id && voter.reachable).count();
    if voters.iter().all(|voter| voter.id != status.member_id) {
        return "this node is joining as a manager, and has no vote yet: use --force".to_owned();
    }
    let mut text = "this node is a manager, and leaving removes it from the Raft group".to_owned();
    if other_voters == 0 {
        text.push_str("; it is the last manager, so all state of the swarm is erased: use --force");
        return text;
    }
    if others_reachable < other_voters / 2 + 1 {
        text.push_str(&format!(
            "; {others_reachable} of the {other_voters} other managers can be reached, so the swarm \
             would be left without a quorum"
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
        let table = [
            (leader(&[(1, true)]), "last manager"),
            (follower(&[]), "no vote yet"),
            (leader(&[(1, true), (2, false), (3, true)]), "without a quorum"),
            (leader(&[(1, true), (2, true), (3, true)]), "two managers"),
            (leader(&[(1, true), (2, true)]), "current leader"),
            (follower(&[(1, true), (2, true)]), "is a manager"),
        ];
        for (status, words) in table {
            let text = warning(&status);
            assert!(text.contains(words), "{text}");
            assert!(text.ends_with("--force"), "{text}");
            let can_demote = !["last manager", "no vote yet"].contains(&words);
            assert_eq!(text.contains("demote it first"), can_demote, "{text}");
        }
    }
}
