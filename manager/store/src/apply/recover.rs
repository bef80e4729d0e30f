//! Replaces all managers with a single one, after a loss of quorum or from a backup.

use std::time::Duration;

use types::node::ManagerStatus;
use types::{Node, NodeId, NodeRole};

use super::{Checked, Draft};
use crate::{Kind, ObjectId, RefusalReason};

impl Draft {
    /// Makes `survivor` the only manager, with the Raft ID and the address in `member`.
    pub(super) fn recover(&mut self, survivor: NodeId, member: &ManagerStatus) -> Checked {
        let not_found = |object: String| Err((RefusalReason::NotFound, object));
        let Some(mut cluster) = self.state.cluster.as_deref().cloned() else {
            return not_found(Kind::Cluster.to_string());
        };
        if self.state.node(survivor).is_none() {
            return not_found(ObjectId::Node(survivor).to_string());
        }
        let access = &mut cluster.access;
        // The time must increase with each recovery, even if a former manager's clock was ahead.
        access.recovered_at = self.now.max(access.recovered_at.plus(Duration::from_nanos(1)));
        let nodes: Vec<_> = self.state.nodes().cloned().collect();
        for stored in nodes {
            // These fields differ while a promotion or demotion is in progress.
            let is_manager = stored.spec.role == NodeRole::Manager
                || stored.role == NodeRole::Manager
                || stored.manager_status.is_some();
            let stays_manager = stored.id == survivor;
            if !stays_manager && !is_manager {
                continue;
            }
            let mut node = Node::clone(&stored);
            let role = if stays_manager { NodeRole::Manager } else { NodeRole::Worker };
            node.spec.role = role;
            node.role = role;
            node.manager_status = stays_manager.then(|| member.clone());
            if !stays_manager {
                // Its manager certificate loses its rights, and must be replaced.
                node.certificate.renew_now = true;
                access.demoted.insert(node.id, self.now);
            }
            self.put_updated(node);
        }
        self.put_updated(cluster);
        Ok(())
    }
}
