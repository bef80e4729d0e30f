//! Replaces all managers with a single one.

use types::node::ManagerStatus;
use types::{Cluster, Node, NodeId, NodeRole, Timestamp};

use super::{Checked, Step};
use crate::{Kind, Object, ObjectId, RefusalReason};

impl Step {
    /// Makes `id` the only manager, and records when this happened.
    pub(super) fn recover(&mut self, id: NodeId, member: &ManagerStatus) -> Checked {
        let missing = |object: String| (RefusalReason::NotFound, object);
        let cluster =
            self.state.cluster.clone().ok_or_else(|| missing(Kind::Cluster.to_string()))?;
        if self.state.node(id).is_none() {
            return Err(missing(ObjectId::Node(id).to_string()));
        }
        let mut cluster = Cluster::clone(&cluster);
        let access = &mut cluster.access;
        // The time must increase with each recovery, even if a former manager's clock was ahead.
        access.recovered_at = self.now.max(Timestamp(access.recovered_at.0 + 1));
        let nodes: Vec<_> = self.state.nodes().cloned().collect();
        for node in nodes {
            let is_manager = node.spec.role == NodeRole::Manager
                || node.role == NodeRole::Manager
                || node.manager_status.is_some();
            if node.id != id && !is_manager {
                continue;
            }
            let mut node = Node::clone(&node);
            let stays_manager = node.id == id;
            let role = if stays_manager { NodeRole::Manager } else { NodeRole::Worker };
            node.spec.role = role;
            node.role = role;
            node.manager_status = stays_manager.then(|| member.clone());
            if !stays_manager {
                node.certificate.renew_now = true;
                access.demoted.insert(node.id, self.now);
            }
            node.meta.version = self.version;
            node.meta.updated_at = self.now;
            self.put(Object::from(node));
        }
        cluster.meta.version = self.version;
        cluster.meta.updated_at = self.now;
        self.put(Object::from(cluster));
        Ok(())
    }
}
