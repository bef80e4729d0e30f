//! Status of this node for users.

pub(crate) mod health;

use tonic::Status;
use types::{ClusterId, NodeId, NodeRole, Timestamp};

use crate::error::LOCKED;

/// State of this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LocalNodeState {
    /// Not in a swarm.
    #[default]
    Inactive,
    /// Starting, joining a swarm, or changing its role.
    Pending,
    /// Member of a swarm.
    Active,
    /// Member of a swarm, with an error.
    Error,
    /// A manager that waits for its unlock key.
    Locked,
}

/// Status of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalNodeStatus {
    pub state: LocalNodeState,
    /// Its identity in the swarm. `None` outside a swarm, and until the node has started.
    pub member: Option<NodeMembership>,
    /// Whether it is being promoted or demoted, while its tasks keep running.
    pub is_changing_role: bool,
    /// Whether another machine is the node whose identity this one has. The state is `Error`.
    pub is_copy: bool,
    /// The error of the states `Error` and `Locked`, otherwise empty.
    pub error: String,
    /// Addresses of the managers.
    pub managers: Vec<String>,
    /// The addresses at which other nodes reach this one whenever it is a manager.
    pub listed_addrs: Vec<std::net::SocketAddr>,
}

impl LocalNodeStatus {
    /// Whether this node is a manager that is running, starting or stopping, not locked or failed.
    pub(crate) fn is_manager(&self) -> bool {
        let role = self.member.as_ref().map(|member| member.role);
        let is_up = matches!(self.state, LocalNodeState::Pending | LocalNodeState::Active);
        is_up && role == Some(NodeRole::Manager)
    }
}

/// Identity of a node in a swarm.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeMembership {
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    /// The role of its certificate.
    pub role: NodeRole,
    /// Its advertise address, `ip:port`.
    pub advertise_addr: String,
    /// End of its certificate's validity; zero while the manager is locked.
    pub certificate_expiry: Timestamp,
    /// Latest time at which the certificate should have been renewed; also zero while locked.
    pub certificate_renewal: Timestamp,
}

/// Response to cluster requests on a node without a running manager.
pub(crate) fn no_manager_error(node: &LocalNodeStatus) -> Status {
    if node.is_manager() {
        return Status::unavailable(
            "this manager is stopping, starting or joining the Raft group: try again, or use \
             another manager",
        );
    }
    let explanation = match node.state {
        LocalNodeState::Locked => return Status::unavailable(LOCKED),
        LocalNodeState::Error => node.error.as_str(),
        LocalNodeState::Inactive => {
            "use `swarmctl init` or `swarmctl join` to make it part of a swarm, or `swarmctl run` for a \
             single container"
        }
        LocalNodeState::Pending => "it is still starting or joining the Raft group",
        LocalNodeState::Active => {
            "worker nodes cannot view or change the state of the cluster, run this on a manager or \
             promote this node"
        }
    };
    proto::Reason::NotManager.attach(Status::failed_precondition(format!(
        "this node is not a swarm manager: {explanation}"
    )))
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    #[test]
    fn only_workers_get_the_advice_to_be_promoted() {
        for (state, role, code) in [
            (LocalNodeState::Active, NodeRole::Manager, Code::Unavailable),
            (LocalNodeState::Pending, NodeRole::Manager, Code::Unavailable),
            (LocalNodeState::Active, NodeRole::Worker, Code::FailedPrecondition),
        ] {
            let member = NodeMembership {
                node_id: NodeId::from_number(1),
                cluster_id: ClusterId::from_number(1),
                role,
                advertise_addr: String::new(),
                certificate_expiry: Timestamp(0),
                certificate_renewal: Timestamp(0),
            };
            let node =
                LocalNodeStatus { state, member: Some(member), ..LocalNodeStatus::default() };
            let status = no_manager_error(&node);
            assert_eq!(status.code(), code, "{status}");
            assert_eq!(status.message().contains("promote"), role == NodeRole::Worker);
        }
    }
}
