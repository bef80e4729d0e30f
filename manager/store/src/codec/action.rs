//! Encoding of actions.

use proto::ConvertError;
use proto::store as wire;
use proto::store::action::Action as Wire;
use types::{TaskState, Version};

use super::{
    DecodeError, convert_all, migrate, object_from_wire, object_to_wire, parse_id, required,
};
use crate::{Action, ObjectId};

/// The encoded version of a removal that applies to any version.
const ANY_VERSION: u64 = 0;

pub(super) fn action_to_wire(action: &Action) -> wire::Action {
    let encoded = match action {
        Action::Create(object) => Wire::Create(Box::new(object_to_wire(object))),
        Action::Update(object) => Wire::Update(Box::new(object_to_wire(object))),
        Action::Remove { id, version } => Wire::Remove(wire::Removal {
            kind: wire::Kind::from(id.kind()).into(),
            id: id.text().to_owned(),
            version: version.map_or(ANY_VERSION, |version| version.index),
        }),
        Action::TaskStatus { task, status } => Wire::TaskStatus(wire::TaskStatusReport {
            task_id: task.to_string(),
            status: Some(status.into()),
        }),
        Action::TaskDesired { task, desired } => Wire::TaskDesired(wire::TaskDesired {
            task_id: task.to_string(),
            desired_state: desired.number().into(),
        }),
        Action::TaskAssign { task, node, status } => Wire::TaskAssign(wire::TaskAssignment {
            task_id: task.to_string(),
            node_id: node.to_string(),
            status: Some(status.into()),
        }),
        Action::TaskAllocate { task, attachments, host_ports, status } => {
            Wire::TaskAllocate(wire::TaskAllocation {
                task_id: task.to_string(),
                attachments: attachments.iter().map(Into::into).collect(),
                host_ports: host_ports.iter().map(Into::into).collect(),
                status: Some(status.into()),
            })
        }
        Action::TaskConnect { task, attachment } => Wire::TaskConnect(wire::TaskConnection {
            task_id: task.to_string(),
            attachment: Some(attachment.into()),
        }),
        Action::TaskDisconnect { task, network } => Wire::TaskDisconnect(wire::TaskDisconnection {
            task_id: task.to_string(),
            network_id: network.to_string(),
        }),
        Action::ServiceEndpoint { service, endpoint } => {
            Wire::ServiceEndpoint(wire::ServiceAllocation {
                service_id: service.to_string(),
                endpoint: Some(endpoint.into()),
            })
        }
        Action::Scale { service, replicas, scaling } => Wire::Scale(wire::ServiceScale {
            service_id: service.to_string(),
            replicas: *replicas,
            scaling: Some(scaling.into()),
        }),
        Action::Rollout { service, version, rollout } => Wire::Rollout(wire::ServiceRollout {
            service_id: service.to_string(),
            version: version.index,
            rollout: Some(rollout.into()),
        }),
        Action::TagLookup { name, tag } => {
            Wire::TagLookup(wire::TagLookup { name: name.clone(), tag: Some(tag.into()) })
        }
        Action::NodeStatus { node, status, description } => {
            Wire::NodeStatus(wire::NodeStatusReport {
                node_id: node.to_string(),
                status: Some(status.into()),
                description: description.as_ref().map(Into::into),
            })
        }
        Action::Recover { node, member } => {
            Wire::Recover(wire::Recovery { node_id: node.to_string(), member: Some(member.into()) })
        }
    };
    wire::Action { action: Some(encoded) }
}

pub(super) fn action_from_wire(message: wire::Action) -> Result<Action, DecodeError> {
    Ok(match message.action.ok_or(DecodeError::Missing("action"))? {
        Wire::Create(object) => Action::Create(object_from_wire(*object)?),
        Wire::Update(object) => Action::Update(object_from_wire(*object)?),
        Wire::Remove(removal) => {
            let index = removal.version;
            let version = (index != ANY_VERSION).then_some(Version { index });
            let id = ObjectId::parse(removal.kind().into(), &removal.id)
                .map_err(|error| ConvertError::new("id", error.to_string()))?;
            Action::Remove { id, version }
        }
        Wire::TaskStatus(mut report) => {
            report.status.iter_mut().for_each(migrate::task_status);
            let task = parse_id("task_id", &report.task_id)?;
            Action::TaskStatus { task, status: required("status", report.status)? }
        }
        Wire::TaskDesired(request) => Action::TaskDesired {
            task: parse_id("task_id", &request.task_id)?,
            desired: u16::try_from(request.desired_state)
                .ok()
                .and_then(TaskState::from_number)
                .ok_or(DecodeError::Missing("a valid desired state"))?,
        },
        Wire::TaskAssign(assignment) => Action::TaskAssign {
            task: parse_id("task_id", &assignment.task_id)?,
            node: parse_id("node_id", &assignment.node_id)?,
            status: required("status", assignment.status)?,
        },
        Wire::TaskAllocate(allocation) => Action::TaskAllocate {
            task: parse_id("task_id", &allocation.task_id)?,
            attachments: convert_all(allocation.attachments)?,
            host_ports: convert_all(allocation.host_ports)?,
            status: required("status", allocation.status)?,
        },
        Wire::TaskConnect(connection) => Action::TaskConnect {
            task: parse_id("task_id", &connection.task_id)?,
            attachment: required("attachment", connection.attachment)?,
        },
        Wire::TaskDisconnect(disconnection) => Action::TaskDisconnect {
            task: parse_id("task_id", &disconnection.task_id)?,
            network: parse_id("network_id", &disconnection.network_id)?,
        },
        Wire::ServiceEndpoint(allocation) => Action::ServiceEndpoint {
            service: parse_id("service_id", &allocation.service_id)?,
            endpoint: required("endpoint", allocation.endpoint)?,
        },
        Wire::Scale(scale) => Action::Scale {
            service: parse_id("service_id", &scale.service_id)?,
            replicas: scale.replicas,
            scaling: required("scaling", scale.scaling)?,
        },
        Wire::Rollout(rollout) => rollout_from_wire(rollout)?,
        Wire::TagLookup(wire::TagLookup { name, tag }) => {
            Action::TagLookup { name, tag: required("tag", tag)? }
        }
        Wire::NodeStatus(report) => Action::NodeStatus {
            node: parse_id("node_id", &report.node_id)?,
            status: required("status", report.status)?,
            description: report.description.map(TryInto::try_into).transpose()?,
        },
        Wire::Recover(recovery) => Action::Recover {
            node: parse_id("node_id", &recovery.node_id)?,
            member: recovery.member.ok_or(DecodeError::Missing("member"))?.into(),
        },
    })
}

fn rollout_from_wire(message: wire::ServiceRollout) -> Result<Action, DecodeError> {
    Ok(Action::Rollout {
        service: parse_id("service_id", &message.service_id)?,
        version: Version { index: message.version },
        rollout: required("rollout", message.rollout)?,
    })
}
