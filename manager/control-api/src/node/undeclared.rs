//! Raft members that no node object declares. They count for the quorum, so users see them as nodes
//! and can remove them.

use std::sync::Arc;

use store::State;
use types::node::{ManagerStatus, NodeDescription, NodeStatus};
use types::{Node, NodeId, NodeRole};

use crate::{ControlApi, Error};

/// Status message of a member without a node.
const MESSAGE: &str =
    "Raft member without a node: the leader removes it as soon as the quorum permits";

impl ControlApi {
    /// Returns a placeholder node for each member that has no node.
    pub(super) fn undeclared_members(&self, state: &State) -> Vec<Arc<Node>> {
        let is_declared = |id: u64| {
            let mut members = state.nodes().filter_map(|node| node.manager_status.as_ref());
            members.any(|member| member.raft_id == id)
        };
        let mut members = self.status.managers();
        members.retain(|member| !is_declared(member.raft_id));
        let node = |member: crate::RaftMember| Node {
            role: NodeRole::Manager,
            description: Some(NodeDescription {
                hostname: format!("raft-member-{:x}", member.raft_id),
                ..NodeDescription::default()
            }),
            status: NodeStatus { message: MESSAGE.to_owned(), ..NodeStatus::default() },
            manager_status: Some(ManagerStatus { raft_id: member.raft_id, addr: member.addr }),
            ..Node::new(NodeId::from_number(member.raft_id.into()))
        };
        members.into_iter().map(|member| Arc::new(node(member))).collect()
    }

    /// Returns the placeholder node with this ID or hostname.
    pub(super) fn undeclared_member(&self, state: &State, key: &str) -> Option<Arc<Node>> {
        let is_named = |node: &Arc<Node>| {
            let hostname =
                node.description.as_ref().map(|description| description.hostname.as_str());
            node.id.as_str() == key || hostname == Some(key)
        };
        self.undeclared_members(state).into_iter().find(is_named)
    }

    /// Removes the member behind a placeholder node from the Raft group.
    pub(super) async fn remove_undeclared(&self, node: &Node) -> Result<NodeId, Error> {
        // A placeholder always has a `manager_status`.
        let raft_id = node.manager_status.as_ref().map_or(0, |status| status.raft_id);
        let removed = self.status.remove_member(raft_id).await;
        removed.map_err(Error::Precondition)?;
        Ok(node.id)
    }
}
