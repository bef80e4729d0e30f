//! Raft members that no node object declares. They count for the quorum, so users see them as nodes
//! and can remove them.

use std::sync::Arc;

use store::State;
use types::node::{ManagerStatus, NodeDescription, NodeStatus};
use types::{Node, NodeId, NodeRole};

use super::raft_id_of;
use crate::{ControlApi, Error, RaftMember};

/// Status message of a member without a node.
const MESSAGE: &str =
    "Raft member without a node: the leader removes it as soon as the quorum permits";

impl ControlApi {
    /// Returns a substitute node for each member that has no node.
    pub(super) fn undeclared_members(&self, state: &State) -> Vec<Arc<Node>> {
        let is_declared = |raft_id| state.nodes().any(|node| raft_id_of(node) == Some(raft_id));
        let mut members = self.membership.managers();
        members.retain(|member| !is_declared(member.raft_id));
        let placeholder = |member: RaftMember| Node {
            role: NodeRole::Manager,
            description: Some(NodeDescription {
                hostname: format!("raft-member-{:x}", member.raft_id),
                ..NodeDescription::default()
            }),
            status: NodeStatus { message: MESSAGE.to_owned(), ..NodeStatus::default() },
            manager_status: Some(ManagerStatus { raft_id: member.raft_id, addr: member.addr }),
            ..Node::new(NodeId::from_number(member.raft_id.into()))
        };
        members.into_iter().map(placeholder).map(Arc::new).collect()
    }

    /// Returns the substitute node with this ID or hostname.
    pub(super) fn undeclared_member(&self, state: &State, key: &str) -> Option<Arc<Node>> {
        let is_named = |node: &Arc<Node>| node.id.as_str() == key || node.hostname() == key;
        self.undeclared_members(state).into_iter().find(is_named)
    }

    /// Removes the member behind a substitute node from the Raft group.
    pub(super) async fn remove_undeclared(&self, node: &Node) -> Result<NodeId, Error> {
        let raft_id = raft_id_of(node).expect("a placeholder has the Raft ID of its member");
        self.membership.remove_member(raft_id).await.map_err(Error::Precondition)?;
        Ok(node.id)
    }
}
