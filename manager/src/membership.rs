//! State of the Raft group for the control API.

use std::time::Duration;

use control_api::{MembershipStatus, RaftMember};
use raft::{Member, Raft, Status};
use types::NodeId;

/// The Raft group as this manager knows it. Reading it sends no requests.
#[derive(Clone)]
pub struct LocalMembership {
    self_id: NodeId,
    raft: Raft,
}

impl LocalMembership {
    pub(crate) fn new(self_id: NodeId, raft: Raft) -> Self {
        Self { self_id, raft }
    }

    /// Addresses of the voters, the leader first. This manager has `own_addr`, which can be newer,
    /// and is last unless it leads, because it may have been removed without knowing it.
    pub fn addrs(&self, own_addr: &str) -> Vec<String> {
        addrs(&self.raft.status().borrow(), own_addr)
    }
}

fn addrs(status: &Status, own_addr: &str) -> Vec<String> {
    let is_own = |member: &Member| member.id == status.member_id;
    let mut members: Vec<&Member> = status.members.iter().filter(|member| member.voter).collect();
    // `false` sorts first.
    members.sort_by_key(|member| (Some(member.id) != status.leader, is_own(member)));
    let addr =
        |member: &Member| if is_own(member) { own_addr.to_owned() } else { member.addr.clone() };
    members.into_iter().map(addr).collect()
}

fn can_vote(status: &Status, raft_id: u64) -> bool {
    status.members.iter().any(|member| member.id == raft_id && member.voter && member.reachable)
}

#[boxed::future]
impl MembershipStatus for LocalMembership {
    fn self_id(&self) -> NodeId {
        self.self_id
    }

    fn leader(&self) -> Option<u64> {
        self.raft.status().borrow().leader
    }

    fn time_without_leader(&self) -> Duration {
        self.raft.time_without_leader()
    }

    fn reachable(&self, raft_id: u64) -> bool {
        can_vote(&self.raft.status().borrow(), raft_id)
    }

    fn managers(&self) -> Vec<RaftMember> {
        let receiver = self.raft.status();
        let status = receiver.borrow();
        let voters = status.members.iter().filter(|member| member.voter);
        voters.map(|voter| RaftMember { raft_id: voter.id, addr: voter.addr.clone() }).collect()
    }

    async fn remove_member(&self, raft_id: u64) -> Result<(), String> {
        self.raft.remove_member(raft_id).await.map_err(|error| failure::chain(&error))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learner_does_not_count_as_reachable() {
        for (voter, reachable, expected) in
            [(true, true, true), (false, true, false), (true, false, false)]
        {
            let members = vec![Member { id: 2, addr: "m2".to_owned(), voter, reachable }];
            assert_eq!(can_vote(&Status { members, ..Status::default() }, 2), expected);
        }
    }

    #[test]
    fn own_address_is_last_unless_this_manager_leads() {
        let members =
            (1..=3).map(|id| Member { id, addr: format!("m{id}"), voter: true, reachable: true });
        // This manager is member 1, and has moved from the address "m1" to "new".
        let mut status = Status { member_id: 1, members: members.collect(), ..Status::default() };
        for (leader, expected) in [
            (None, ["m2", "m3", "new"]),
            (Some(3), ["m3", "m2", "new"]),
            (Some(1), ["new", "m2", "m3"]),
        ] {
            status.leader = leader;
            assert_eq!(addrs(&status, "new"), expected);
        }
    }
}
