//! Decides which steps add or remove a member, without I/O.

use crate::{Error, Member};

/// How a request for a change has reached a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Delivery {
    /// From its original sender. A follower forwards the request to the leader.
    Direct,
    /// From a follower. The request is not forwarded again, so that it cannot loop.
    Forwarded,
}

impl Delivery {
    pub(crate) fn from_forwarded_flag(forwarded: bool) -> Self {
        if forwarded { Self::Forwarded } else { Self::Direct }
    }
}

/// The first step that adding a member needs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Addition {
    /// It is already a voter with this address.
    Nothing,
    /// It is a member with another address.
    Readdress {
        /// Whether it must also be promoted.
        promote: bool,
    },
    /// It is a learner that must catch up and be promoted.
    Promote,
    /// It is new, and is promoted after it has caught up as a learner.
    AddLearner,
}

/// The step that removing a member needs.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Removal {
    /// It was already removed.
    Nothing,
    /// This does not affect the quorum.
    RemoveLearner,
    RemoveVoter,
}

/// Plans adding member `id` at `addr`.
pub(crate) fn plan_addition(members: &[Member], id: u64, addr: &str) -> Addition {
    let Some(member) = members.iter().find(|member| member.id == id) else {
        return Addition::AddLearner;
    };
    if member.addr != addr {
        return Addition::Readdress { promote: !member.voter };
    }
    if member.voter { Addition::Nothing } else { Addition::Promote }
}

/// Plans removing member `id`. Fails if it is unknown and not one that `was_removed` earlier, if it
/// is the last voter, or if the reachable voters would not be a quorum without it.
pub(crate) fn plan_removal(group: &[Member], id: u64, was_removed: bool) -> Result<Removal, Error> {
    let member = match group.iter().find(|member| member.id == id) {
        Some(member) => member,
        None if was_removed => return Ok(Removal::Nothing),
        None => return Err(Error::UnknownMember { id }),
    };
    if !member.voter {
        return Ok(Removal::RemoveLearner);
    }
    let other_voters = || group.iter().filter(|other| other.voter && other.id != id);
    let voter_count = other_voters().count();
    if voter_count == 0 {
        return Err(Error::LastMember { id });
    }
    let reachable = other_voters().filter(|other| other.reachable).count();
    let quorum = voter_count / 2 + 1;
    if reachable < quorum {
        return Err(Error::QuorumLoss { id, reachable, quorum });
    }
    Ok(Removal::RemoveVoter)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Members 1, 2, …: `V` is a reachable voter, `v` an unreachable one, `L` a learner.
    fn members(shape: &str) -> Vec<Member> {
        (1..)
            .zip(shape.chars())
            .map(|(id, letter)| Member {
                id,
                addr: format!("m{id}"),
                voter: letter != 'L',
                reachable: letter != 'v',
            })
            .collect()
    }

    #[test]
    fn removal_preserves_quorum() {
        let was_removed = false;
        let outcome = |shape, id| match plan_removal(&members(shape), id, was_removed) {
            Ok(removal) => format!("{removal:?}"),
            Err(Error::LastMember { .. }) => "last".to_owned(),
            Err(Error::QuorumLoss { reachable, quorum, .. }) => format!("{reachable}<{quorum}"),
            Err(other) => panic!("{other}"),
        };
        // Members, the one to remove, and its `Removal` or the error: "last" is `LastMember`, and
        // "1<2" is `QuorumLoss` with 1 reachable voter and a quorum of 2.
        for (shape, id, expected) in [
            ("V", 1, "last"),
            ("VL", 1, "last"),
            ("VL", 2, "RemoveLearner"),
            ("VV", 1, "RemoveVoter"),
            ("Vv", 2, "RemoveVoter"),
            ("Vv", 1, "0<1"),
            ("VVV", 1, "RemoveVoter"),
            ("VVv", 3, "RemoveVoter"),
            ("VVv", 1, "1<2"),
            ("VVVv", 1, "RemoveVoter"),
            ("VVVvv", 5, "RemoveVoter"),
            ("VVVvv", 1, "2<3"),
            ("VVLv", 4, "RemoveVoter"),
            ("VVLLv", 1, "1<2"),
        ] {
            assert_eq!(outcome(shape, id), expected, "{id} of {shape}");
        }
    }

    #[test]
    fn removal_is_idempotent_and_rejects_unknown_members() {
        let remove_absent = |was_removed| plan_removal(&members("VV"), 9, was_removed);
        assert_eq!(remove_absent(true).unwrap(), Removal::Nothing);
        assert!(matches!(remove_absent(false), Err(Error::UnknownMember { id: 9 })));
    }

    #[test]
    fn addition_depends_on_current_membership() {
        for (shape, id, addr, expected) in [
            ("V", 2, "m2", Addition::AddLearner),
            ("VV", 2, "m2", Addition::Nothing),
            ("VL", 2, "m2", Addition::Promote),
            ("VV", 2, "elsewhere", Addition::Readdress { promote: false }),
            ("VL", 2, "elsewhere", Addition::Readdress { promote: true }),
        ] {
            assert_eq!(plan_addition(&members(shape), id, addr), expected);
        }
    }
}
