//! Proposes transactions through Raft.

use std::time::Duration;

use raft::{Committed, Error, MemberState, Raft};
use store::{
    Action, EventRecord, Propose, ProposeError, Refusal, RefusalReason, TRANSACTION_BYTES_MAX,
    Transaction, codec,
};
use types::{System, Version};

/// Time limit for a read barrier, which waits until this manager has applied all committed entries.
/// Nodes wait longer for a response, so a partitioned manager can still answer with the reason.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// Leader that may commit a proposal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProposeScope {
    /// Any leader: forwarded if it is another manager.
    AnyLeader,
    /// Only this manager as leader, so that a new leader never commits the plans of the old one.
    OwnLeadership,
}

/// Writes to the store through Raft. An unknown result is `ProposeError::Interrupted` if this manager
/// has stopped meanwhile, and otherwise `ProposeError::Timeout`.
#[derive(Clone)]
pub struct RaftProposer {
    raft: Raft,
    scope: ProposeScope,
    system: System,
}

impl RaftProposer {
    /// Proposer for requests of users and nodes: any manager accepts them, the leader commits them.
    #[must_use]
    pub fn new(raft: Raft, system: System) -> Self {
        Self { raft, scope: ProposeScope::AnyLeader, system }
    }

    /// Proposer for decisions of the leader: rejected after this manager has lost leadership.
    #[must_use]
    pub fn leading(raft: Raft, system: System) -> Self {
        Self { raft, scope: ProposeScope::OwnLeadership, system }
    }
}

#[boxed::future]
impl Propose for RaftProposer {
    async fn propose(&self, actions: Vec<Action>) -> Result<Version, ProposeError> {
        self.propose_recorded(actions, EventRecord::default()).await
    }

    async fn propose_recorded(
        &self,
        actions: Vec<Action>,
        record: EventRecord,
    ) -> Result<Version, ProposeError> {
        let transaction = Transaction { now: self.system.now(), actions };
        let data = codec::encode_entry(&transaction, &record);
        if data.len() > TRANSACTION_BYTES_MAX {
            return Err(ProposeError::TooLarge { bytes: data.len(), max: TRANSACTION_BYTES_MAX });
        }
        let state_before = self.raft.status().borrow().condition.clone();
        let proposed = match self.scope {
            ProposeScope::AnyLeader => self.raft.propose(data).await,
            ProposeScope::OwnLeadership => self.raft.propose_leading(data).await,
        };
        let Committed { index, response } =
            proposed.map_err(|error| proposal_failure(error, &state_before))?;
        match codec::decode_outcome(&response) {
            Ok(version_or_refusal) => version_or_refusal.map_err(ProposeError::from),
            Err(error) => {
                tracing::error!(index, %error, "failed to decode proposal result");
                Err(ProposeError::Timeout)
            }
        }
    }

    async fn read_barrier(&self) -> Result<(), ProposeError> {
        // On a slow network, Raft extends all timeouts by this factor.
        let timeout = READ_TIMEOUT * self.raft.status().borrow().timeout_factor;
        let barrier_result = tokio::time::timeout(timeout, self.raft.read_barrier())
            .await
            .map_err(|_| ProposeError::NoLeader)?;
        barrier_result.map_err(|error| match to_propose_error(error) {
            // A read that was not confirmed has no effect that could appear later.
            ProposeError::Timeout => ProposeError::NoLeader,
            other => other,
        })
    }
}

/// Raft reports a stopped member in the same way before and after it has passed an entry on, so the
/// state before the proposal decides whether the other managers can have that entry.
fn proposal_failure(error: Error, state_before: &MemberState) -> ProposeError {
    match to_propose_error(error) {
        ProposeError::Shutdown if *state_before == MemberState::Running => {
            ProposeError::Interrupted
        }
        other => other,
    }
}

fn to_propose_error(error: Error) -> ProposeError {
    match error {
        Error::NoLeader => ProposeError::NoLeader,
        Error::Indeterminate { .. } | Error::Timeout { .. } => ProposeError::Timeout,
        Error::TooLarge { size_bytes, max_bytes } => {
            ProposeError::TooLarge { bytes: size_bytes, max: max_bytes }
        }
        // The leader runs an older swarmd that rejects the entry, so nothing was written. No
        // single action is at fault, so the refusal names the first one. For `Conflict`, `object`
        // holds the whole message.
        Error::Refused { reason } => ProposeError::Refused(Refusal {
            action: 0,
            reason: RefusalReason::Conflict,
            object: reason,
        }),
        Error::Stopped | Error::Failed { .. } | Error::MemberRemoved { .. } => {
            ProposeError::Shutdown
        }
        other => {
            tracing::warn!(error = %other, "unexpected proposal error");
            ProposeError::Timeout
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_say_whether_the_change_may_still_be_applied() {
        for (error, state_before, may_be_applied) in [
            (Error::NoLeader, MemberState::Running, false),
            (Error::Indeterminate { waited_ms: 1 }, MemberState::Running, true),
            (Error::Stopped, MemberState::Running, true),
            (Error::MemberRemoved { id: 1 }, MemberState::Running, true),
            (Error::Failed { reason: "disk".to_owned() }, MemberState::Running, true),
            (Error::Stopped, MemberState::Stopped, false),
            (Error::MemberRemoved { id: 1 }, MemberState::Removed, false),
        ] {
            let text = proposal_failure(error, &state_before).to_string();
            assert_eq!(text.contains("may still be applied"), may_be_applied, "{text}");
        }
    }
}
