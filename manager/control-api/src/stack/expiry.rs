//! `deploy --expires`: stacks that are removed some time after their last deployment.

use std::time::Duration;

use store::State;
use types::NodeId;
use types::node::NodeState;
use types::risk::{Risk, RiskKind};
use types::service::labels::{BACKUP, BACKUP_IF_UNNAMED};
use types::stack::Stack;

use super::DeployStack;
use super::draft::Draft;
use super::write::Recording;
use crate::{ControlApi, Error, Invalid};

const LIFETIME_MAX: Duration = Duration::from_hours(365 * 24);

/// Returns the lifetime of the requested stack. If it has one, its services get no backups.
pub(super) fn prepare(state: &State, request: &mut DeployStack) -> Result<Option<Duration>, Error> {
    let stored = || state.stack_by_name(&request.spec.name)?.environment.lifetime;
    let lifetime = request.lifetime.or_else(stored).filter(|lifetime| !lifetime.is_zero());
    if lifetime > Some(LIFETIME_MAX) {
        return Err(Invalid::new("Expires", "it must be at most 365 days").into());
    }
    for service in request.spec.services.iter_mut().filter(|_| lifetime.is_some()) {
        service.labels.remove(BACKUP_IF_UNNAMED);
        service.labels.insert(BACKUP.to_owned(), String::new());
    }
    Ok(lifetime)
}

pub(super) fn plan(draft: &mut Draft<'_>, lifetime: Option<Duration>) {
    let stack = &draft.stack;
    let is_new = draft.stored().is_none() && draft.is_empty();
    if lifetime.is_some() && draft.environment.expires_at.is_none() && !is_new {
        let problem = format!("stack {stack} would expire with its data, which it has not so far");
        let remedy = "omit --expires, or name another stack";
        draft.changes.risks.push(Risk::new(RiskKind::Ended, "", stack, problem, remedy));
    }
    draft.environment.lifetime = lifetime;
    draft.environment.expires_at = lifetime.map(|lifetime| draft.now.plus(lifetime));
    if let Some(time) = draft.environment.expires_at {
        let line =
            format!("Stack {stack} expires at {:.19}Z, and has no backups.", time.to_string());
        draft.changes.placement.push(line);
    }
}

impl ControlApi {
    /// The stacks whose time is over. Only the leader lists them, until their data is given up.
    #[must_use]
    pub fn expired_stacks(&self) -> Vec<String> {
        let state = self.store.state();
        let own =
            state.node(self.membership.self_id()).and_then(|node| node.manager_status.as_ref());
        let is_leader = own.is_some_and(|own| Some(own.raft_id) == self.membership.leader());
        let expired = state.stacks().filter(|stack| is_leader && self.has_expired(stack));
        expired.map(|stack| stack.name.clone()).collect()
    }

    /// Removes the objects of a stack, unless a deployment has just renewed it. Returns the nodes
    /// that can remove its volumes now.
    pub async fn remove_expired_stack(&self, name: &str) -> Result<Vec<NodeId>, Error> {
        let fill_draft = |draft: &mut Draft<'_>| {
            if !draft.stored().is_some_and(|stack| self.has_expired(stack)) {
                return Err(Error::Precondition(format!("stack {name} has not expired")));
            }
            draft.remove_whole_stack();
            Ok(())
        };
        self.change_stack(name, false, Recording::WithServices, fill_draft).await?;
        let state = self.store.state();
        let ready = state.nodes().filter(|node| node.status.state == NodeState::Ready);
        Ok(ready.map(|node| node.id).collect())
    }

    fn has_expired(&self, stack: &Stack) -> bool {
        stack.environment.expires_at.is_some_and(|time| time <= self.system.now())
    }
}
