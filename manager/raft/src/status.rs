//! Status of a member and its group.

use std::collections::BTreeMap;
use std::time::Duration;

/// Whether a member runs, or why it does not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum MemberState {
    /// Running, or waiting to be added.
    #[default]
    Running,
    /// Removed from the group: the node must stop being a manager.
    Removed,
    /// Stopped permanently by an error, usually of the disk: the process should exit.
    Failed { reason: String },
    /// Shut down on request.
    Stopped,
}

/// A member of the group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Random 64-bit ID.
    pub id: u64,
    pub addr: String,
    /// Whether it is a voter; a learner only receives the log.
    pub voter: bool,
    /// Whether it responded recently: to the leader, or to this member while there is no leader.
    pub reachable: bool,
}

/// Progress of the log. Unlike [`Status`], it changes with each entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogProgress {
    /// Index of the last entry in the log of this member; zero before the first.
    pub last_log: u64,
    /// Index of the last applied entry.
    pub last_applied: u64,
    /// On the leader, for each member ID: the index of the last entry that the member has stored.
    pub matched: BTreeMap<u64, u64>,
    /// Number of entries that this member has committed as leader since it started.
    pub commits: u64,
    /// Sum of the times from proposal to commit, over these entries.
    pub commit_time: Duration,
}

/// The group as one member sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Status {
    pub member_id: u64,
    /// The leader, while its heartbeats arrive (within twice the maximum election timeout).
    pub leader: Option<u64>,
    /// Whether this member is the leader and has a quorum.
    pub is_leader: bool,
    pub term: u64,
    /// Index of the last applied entry; zero before the first. Lags by up to an election timeout.
    pub last_applied: u64,
    /// Voters and learners, sorted by ID.
    pub members: Vec<Member>,
    /// Whether a change of the voters is incomplete. While it is, a commit needs a quorum of the
    /// old and of the new voters.
    pub is_changing: bool,
    /// The factor by which the configured timeouts are extended on a slow network; 1 on a LAN.
    pub timeout_factor: u32,
    /// Whether this member runs, or why it does not.
    pub condition: MemberState,
}

impl Status {
    /// Address of the leader, if there is one.
    pub fn leader_addr(&self) -> Option<&str> {
        let leader = self.leader?;
        let member = self.members.iter().find(|member| member.id == leader)?;
        Some(&member.addr)
    }
}
