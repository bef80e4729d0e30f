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
        let failed = |error: ProposeError| match error {
            ProposeError::NoLeader => raft::Error::NoLeader,
            other => refused(other.to_string()),
        };
        self.proposer.read_barrier().await.map_err(failed)?;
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
        // The update has the version that was read, so it fails after a demotion or removal.
        let mut changed = Node::clone(node);
        changed.manager_status = Some(member);
        let proposed = self.proposer.propose(vec![Action::Update(changed.into())]);
        proposed.await.map(drop).map_err(failed)
    }
}

#[boxed::future]
impl Admission for Declarations {
    async fn admit(
        &self,
        caller: &tonic::Extensions,
        id: u64,
        addr: &str,
    ) -> Result<(), raft::Error> {
        let caller = caller.get::<Origin>().and_then(Origin::node);
        let node_id = caller.map(|node| node.node_id).ok_or_else(|| raft::Error::Refused {
            reason: "only nodes can join the Raft group".to_owned(),
        })?;
        if self.raft.is_removed(id) {
            return Err(raft::Error::MemberRemoved { id });
        }
        let group = self.raft.current_status();
        let voter = group.members.iter().find(|member| member.id == id && member.voter);
        if voter.is_some_and(|voter| voter.addr != addr) {
            // The address changes in the group before it does in the store, because the group may
            // need the vote of this member to change the store.
            self.raft.add_member(id, addr).await?;
        }
        let addr = addr.to_owned();
        self.declare(node_id, ManagerStatus { raft_id: id, addr }).await
    }
}
