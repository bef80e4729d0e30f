//! Interface to the Raft group: its status, and the removal of members.

use std::time::Duration;

use types::NodeId;

/// The Raft group from the perspective of this manager.
#[boxed::future]
pub trait MembershipStatus: Send + Sync + 'static {
    /// ID of the node of this manager.
    fn self_id(&self) -> NodeId;
    /// Raft ID of the leader. `None` if there is no leader.
    fn leader(&self) -> Option<u64>;
    /// Time since this manager last had a leader; zero while it has one, as test doubles always do.
    fn time_without_leader(&self) -> Duration {
        Duration::ZERO
    }
    /// Whether the member is a voter that has recently responded to the leader, or without one to
    /// this manager.
    fn reachable(&self, raft_id: u64) -> bool;
    /// The voters of the Raft group.
    fn managers(&self) -> Vec<RaftMember>;
    /// Removes a member that belongs to no node. The error is for users.
    async fn remove_member(&self, raft_id: u64) -> Result<(), String>;
}

/// A voter of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RaftMember {
    pub raft_id: u64,
    /// Address of the member, as `ip:port`.
    pub addr: String,
}
