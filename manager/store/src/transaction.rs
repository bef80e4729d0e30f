//! Transactions, their actions and their results.

use types::autoscale::Scaling;
use types::deployment::Rollout;
use types::image_tag::ImageTag;
use types::network::{Endpoint, NetworkAttachment, PublishedPort};
use types::node::{ManagerStatus, NodeDescription, NodeStatus};
use types::{NetworkId, NodeId, ServiceId, TaskId, TaskState, TaskStatus, Timestamp, Version};

use crate::{Object, ObjectId};

/// Maximum number of actions in a transaction, as in SwarmKit (`MaxChangesPerTransaction`).
pub const TRANSACTION_ACTIONS_MAX: usize = 200;

/// Maximum encoded size of a transaction in bytes, as in SwarmKit (`MaxTransactionBytes`).
pub const TRANSACTION_BYTES_MAX: usize = 3 * 1024 * 1024 / 2;

/// Actions that are applied atomically.
#[derive(Clone, Debug, PartialEq)]
pub struct Transaction {
    /// Time of the proposal. Applying reads no clock, so that all managers get the same result.
    pub now: Timestamp,
    /// Actions in order. Later actions see the results of earlier ones.
    pub actions: Vec<Action>,
}

/// A change to the store.
///
/// `Create`, `Update`, `Remove`, `TaskConnect`, `TaskDisconnect` and `Recover` are checked: a
/// conflict with the state refuses the complete transaction. All other actions are ignored if their
/// object is missing or they are outdated. Their proposers read the state again and retry.
#[derive(Clone, Debug, PartialEq)]
#[allow(
    clippy::large_enum_variant,
    reason = "a transaction contains few descriptions of nodes, and exists only briefly"
)]
pub enum Action {
    /// Creates an object. Its ID and, except for nodes and tasks, its name must be unused.
    Create(Object),
    /// Replaces an object. The stored object must still have the version in `meta.version`.
    /// For a secret or config, entries of `versions` may omit data that is already stored.
    Update(Object),
    /// Removes an object, unless others still use it.
    Remove {
        id: ObjectId,
        /// The required version; `None` removes any version.
        version: Option<Version>,
    },
    /// Updates the observed state of a task. Ignored if the stored state is more advanced.
    TaskStatus {
        task: TaskId,
        /// The observed status. `applied_at` is replaced by the transaction's `now`.
        status: TaskStatus,
    },
    /// Updates the desired state of a task. It can only increase.
    TaskDesired { task: TaskId, desired: TaskState },
    /// Assigns a PENDING task to a node. Ignored if the task or the node has changed.
    TaskAssign {
        task: TaskId,
        /// The node, which must be ready and active.
        node: NodeId,
        /// The ASSIGNED status with its message.
        status: TaskStatus,
    },
    /// Allocates resources for a NEW task and moves it to the next state. Ignored if the task has
    /// already advanced, or if an address has been allocated to another owner.
    TaskAllocate {
        task: TaskId,
        attachments: Vec<NetworkAttachment>,
        /// Ports that its node publishes for this task only.
        host_ports: Vec<PublishedPort>,
        status: TaskStatus,
    },
    /// Connects a running task to a network on request of a user. Refused if the task or the
    /// network does not allow it. An address that has another owner gives [`RefusalReason::Stale`].
    TaskConnect { task: TaskId, attachment: NetworkAttachment },
    /// Disconnects a task from a network. Refused if the task was not connected manually.
    TaskDisconnect { task: TaskId, network: NetworkId },
    /// Allocates addresses and ports for a service. Ignored if the service's endpoint settings have
    /// changed, or if an address or port has been allocated to another owner. The version of the
    /// service does not change, so that concurrent updates by users still succeed.
    ServiceEndpoint {
        service: ServiceId,
        /// The allocated endpoint. `spec` contains the settings for which it was planned.
        endpoint: Endpoint,
    },
    /// Sets the replicas of a service within its limits, and the reason for them. Ignored without
    /// autoscaling. `meta.version` and `spec_version` stay, so that updates continue undisturbed.
    Scale { service: ServiceId, replicas: u64, scaling: Scaling },
    /// Stores the state of the present deployment of a service, if that still has `version`. The
    /// version does not change, so that concurrent updates by users still succeed.
    Rollout { service: ServiceId, version: Version, rollout: Rollout },
    /// Updates the state of a node as observed by the dispatcher.
    NodeStatus {
        node: NodeId,
        status: NodeStatus,
        /// New description from the agent; `None` keeps the stored one.
        description: Option<NodeDescription>,
    },
    /// Records that a registry has named this image for a tag, which is given by its complete name.
    TagLookup { name: String, tag: ImageTag },
    /// Makes a node the only manager, after a loss of quorum or from a backup. All other managers
    /// become workers, and their certificates lose the rights of a manager.
    Recover {
        node: NodeId,
        /// Its Raft member, which is the only one.
        member: ManagerStatus,
    },
}

/// The effect of an action on an object. A created object has no `old`, a removed one has no `new`.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    pub old: Option<Object>,
    pub new: Option<Object>,
}

impl Change {
    /// The new object, or the removed one.
    pub fn object(&self) -> &Object {
        self.new.as_ref().or(self.old.as_ref()).expect("a change has an old or a new object")
    }
}

/// A refused transaction. None of its actions was applied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{object}: {reason} (action {action})")]
pub struct Refusal {
    /// Index of the refused action, from 0.
    pub action: usize,
    pub reason: RefusalReason,
    /// Kind and ID or name of the object. For [`RefusalReason::Conflict`], a complete message.
    pub object: String,
}

/// Reason for the refusal of an action.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum RefusalReason {
    /// The action could not be decoded or is contradictory.
    #[error("malformed")]
    Malformed,
    /// The ID already exists.
    #[error("already exists")]
    Exists,
    #[error("name conflicts with an existing object")]
    NameTaken,
    #[error("not found")]
    NotFound,
    /// The object has changed since it was read.
    #[error("update out of sequence")]
    Stale,
    /// The action conflicts with another object.
    #[error("conflict")]
    Conflict,
    /// Other objects reference the object.
    #[error("is in use")]
    InUse,
}
