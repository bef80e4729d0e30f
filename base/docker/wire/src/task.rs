//! Tasks in the answers of Docker's API.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;
use types::network::{PublishMode, PublishedPort};
use types::service::JobIteration;
use types::{
    Labels, Meta, NetworkId, NodeId, ServiceId, Task as StoredTask, TaskId, TaskState, Timestamp,
};

use crate::is_default;
use crate::network::AttachedNetwork;
use crate::task_spec::TaskSpec;

/// The networks of the cluster by ID, in the form in which tasks show them.
pub type Networks = BTreeMap<NetworkId, Arc<AttachedNetwork>>;

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Task {
    #[serde(rename = "ID")]
    id: TaskId,
    #[serde(flatten)]
    meta: Meta,
    /// Always empty, because tasks have no labels of their own.
    labels: Labels,
    spec: TaskSpec,
    #[serde(rename = "ServiceID")]
    service_id: ServiceId,
    #[serde(skip_serializing_if = "is_default")]
    slot: u64,
    #[serde(rename = "NodeID", skip_serializing_if = "Option::is_none")]
    node_id: Option<NodeId>,
    status: TaskStatus,
    desired_state: TaskState,
    #[serde(skip_serializing_if = "is_default")]
    networks_attachments: Vec<Attachment>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "crate::omitted::compact")]
    job_iteration: Option<JobIteration>,
    /// Always `null`: there are no cluster volumes.
    volumes: Option<Vec<()>>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct TaskStatus {
    timestamp: Timestamp,
    state: TaskState,
    message: String,
    #[serde(skip_serializing_if = "is_default")]
    err: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    container_status: Option<ContainerStatus>,
    port_status: PortStatus,
}

#[derive(Debug, Serialize)]
struct ContainerStatus {
    #[serde(rename = "ContainerID")]
    id: String,
    #[serde(rename = "PID")]
    pid: u32,
    #[serde(rename = "ExitCode")]
    exit_code: i32,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
struct PortStatus {
    #[serde(skip_serializing_if = "is_default")]
    ports: Vec<PublishedPort>,
}

#[derive(Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "PascalCase")]
struct Attachment {
    network: Arc<AttachedNetwork>,
    addresses: Vec<String>,
}

impl Task {
    /// Describes a task. `container_id` is the ID in Docker's form, shown once the task has a
    /// container. Attachments to networks that are not in `networks` are omitted.
    pub fn new(task: &StoredTask, container_id: String, networks: &Networks) -> Self {
        let status = &task.status;
        let container = status.container_status.as_ref();
        let ports = container.into_iter().flat_map(|container| &container.ports);
        let host_ports = ports.filter(|port| port.mode == PublishMode::Host);
        let attachments = task.attachments.iter().filter_map(|attachment| {
            Some(Attachment {
                network: Arc::clone(networks.get(&attachment.network)?),
                addresses: attachment.addresses.iter().map(ToString::to_string).collect(),
            })
        });
        let mut spec = TaskSpec::from(&*task.spec);
        // Docker shows the runtime in services, but not in their tasks.
        spec.runtime.clear();
        // Docker numbers the slots of a job from 0, not from 1, and its CLI relies on that.
        let is_job = task.job_iteration.is_some();
        let slot = if is_job { task.slot.saturating_sub(1) } else { task.slot };
        Self {
            id: task.id,
            meta: task.meta,
            labels: Labels::new(),
            spec,
            service_id: task.service_id,
            slot,
            node_id: task.node_id,
            status: TaskStatus {
                timestamp: status.timestamp,
                state: status.state,
                message: status.message.clone(),
                err: status.err.clone(),
                container_status: container.map(|container| ContainerStatus {
                    id: container_id,
                    pid: container.pid,
                    exit_code: container.exit_code.unwrap_or_default(),
                }),
                port_status: PortStatus { ports: host_ports.cloned().collect() },
            },
            // In Docker, `Complete` is desired for a job's task, unless it is stopped or fails.
            desired_state: if task.is_meant_to_complete() {
                TaskState::Complete
            } else {
                task.desired_state
            },
            networks_attachments: attachments.collect(),
            job_iteration: task.job_iteration,
            volumes: None,
        }
    }
}
