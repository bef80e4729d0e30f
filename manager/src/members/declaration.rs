//! Declares a joining manager's Raft member: stores its Raft ID and address in its node object.

use std::sync::Arc;

use raft::{Admission, Raft};
use store::{Action, Propose, ProposeError, Store};
use transport::authorize::Origin;
use types::node::ManagerStatus;
use types::{Node, NodeId, NodeRole};

/// Writes declarations. The leader then adds each declared member to the Raft group.
#[derive(Clone)]
pub(crate) struct Declarations {
    pub(crate) store: Store,
    pub(crate) raft: Raft,
    pub(crate) proposer: Arc<dyn Propose>,
}

impl Declarations {
    /// Ensures that the node object declares this member. Fails unless the desired role of the
    /// node is manager, in a state that a quorum has confirmed as current.
    pub(crate) async fn declare(
        &self,
        node_id: NodeId,
        member: ManagerStatus,
    ) -> Result<(), raft::Error> {
        let refused = |reason: String| raft::Error::Refused { reason };
        let to_raft_error = |error: ProposeError| match error {
            ProposeError::NoLeader => raft::Error::NoLeader,
            other => refused(other.to_string()),
        };
        self.proposer.read_barrier().await.map_err(to_raft_error)?;
        let state = self.store.state();
        let node = state
            .node(node_id)
            .ok_or_else(|| refused(format!("node {node_id} is not registered with the cluster")))?;
        if node.spec.role != NodeRole::Manager {
            return Err(refused(format!("the desired role of node {node_id} is worker")));
        }
        if node.manager_status.as_ref() == Some(&member) {
            return Ok(());
        }
        let mut changed = Node::clone(node);
        changed.manager_status = Some(member);
        // The update carries the version of the node as read above, so the store refuses it after a
        // concurrent demotion or removal.
        let actions = vec![Action::Update(changed.into())];
        self.proposer.propose(actions).await.map(drop).map_err(to_raft_error)
    }
}

#[boxed::future]
impl Admission for Declarations {
    /// Raft calls this when a manager requests to join with the Raft ID `id`.
    async fn admit(
        &self,
        caller: &tonic::Extensions,
        id: u64,
        addr: &str,
    ) -> Result<(), raft::Error> {
        let Some(node) = caller.get::<Origin>().and_then(Origin::node) else {
            let reason = "only nodes can join the Raft group".to_owned();
            return Err(raft::Error::Refused { reason });
        };
        if self.raft.is_removed(id) {
            return Err(raft::Error::MemberRemoved { id });
        }
        let raft_status = self.raft.current_status();
        let voter = raft_status.members.iter().find(|member| member.id == id && member.voter);
        if voter.is_some_and(|voter| voter.addr != addr) {
            // A voter has returned with a new address, which `add_member` updates. The group must
            // learn it before the store, because it may need this vote to change the store.
            self.raft.add_member(id, addr).await?;
        }
        self.declare(node.node_id, ManagerStatus { raft_id: id, addr: addr.to_owned() }).await
    }
}
