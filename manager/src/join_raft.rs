//! Joins the Raft group: requests membership, waits until the leader has made this member a voter,
//! and ensures that the node object records ("declares") its Raft ID and address.

use std::time::Duration;

use failure::{Backoff, chain};
use raft::{Member, Raft, Status};
use types::node::ManagerStatus;
use types::{NodeId, System};

use crate::members::declaration::Declarations;

/// Bounds of the delay between attempts, which doubles each time.
const RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(5);
/// Time after which a member repeats its request if the leader has not made it a voter.
const VOTER_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Joining {
    pub(crate) node_id: NodeId,
    /// The advertised address of this manager.
    pub(crate) addr: String,
    pub(crate) raft: Raft,
    pub(crate) declarations: Declarations,
    pub(crate) other_managers: Vec<String>,
    pub(crate) system: System,
}

impl Joining {
    /// Retries until the group contains this member with its address, and the node object declares
    /// it.
    pub(crate) async fn run(self) {
        let mut backoff = Backoff::new(RETRY_PAUSE_MIN, RETRY_PAUSE_MAX);
        while let Err(problem) = self.join().await {
            tracing::info!(error = problem, "failed to join the Raft group, retrying");
            tokio::time::sleep(backoff.next_delay(self.system.random_u32())).await;
        }
        tracing::info!(addr = self.addr, "joined the Raft group");
    }

    async fn join(&self) -> Result<(), String> {
        if !self.is_voter_at_own_address(&self.raft.current_status()) {
            self.request_membership().await?;
            let mut receiver = self.raft.status();
            let becomes_voter = receiver.wait_for(|status| self.is_voter_at_own_address(status));
            tokio::time::timeout(VOTER_TIMEOUT, becomes_voter)
                .await
                .map_err(|_elapsed| "the leader has not added this member yet")?
                .map_err(|_closed| "the Raft member has stopped")?;
        }
        let declaration = ManagerStatus { raft_id: self.raft.member_id(), addr: self.addr.clone() };
        let declared = self.declarations.declare(self.node_id, declaration).await;
        declared.map_err(|error| chain(&error))
    }

    fn is_voter_at_own_address(&self, status: &Status) -> bool {
        own_member(status).is_some_and(|member| member.voter && member.addr == self.addr)
    }

    /// Tries all known managers, until one accepts the request.
    async fn request_membership(&self) -> Result<(), String> {
        let status = self.raft.current_status();
        let others = status.members.iter().filter(|member| member.id != status.member_id);
        let mut managers: Vec<String> = others.map(|member| member.addr.clone()).collect();
        managers.extend(self.other_managers.iter().filter(|addr| **addr != self.addr).cloned());
        let mut problem = "no manager is known".to_owned();
        for manager in managers {
            match self.raft.join(&manager, &self.addr).await {
                Ok(()) => return Ok(()),
                Err(error) => problem = format!("{manager}: {}", chain(&error)),
            }
        }
        if own_member(&status).is_some_and(|member| member.voter) {
            // No other manager has accepted the request. A voter may be the only manager, so it
            // tries to update its address itself.
            let changed = self.raft.add_member(status.member_id, &self.addr).await;
            return changed.map_err(|error| format!("{problem}; {}", chain(&error)));
        }
        Err(problem)
    }
}

fn own_member(status: &Status) -> Option<&Member> {
    status.members.iter().find(|member| member.id == status.member_id)
}
