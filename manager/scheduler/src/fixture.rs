//! Nodes and tasks for tests.

use std::sync::Arc;

use types::{Node, NodeId, ServiceId, Task, TaskSpec, TaskState, TaskStatus, Timestamp, Version};

pub(crate) use types::testing::node;

pub(crate) fn labeled_node(number: u128, labels: &[(&str, &str)]) -> Node {
    let mut labeled = node(number);
    let pairs = labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    labeled.spec.labels = pairs.collect();
    labeled
}

/// A pending task without a node, whose ID and slot are both `number`.
pub(crate) fn task(number: u128, service_number: u128, spec: &Arc<TaskSpec>) -> Task {
    Task {
        service_id: ServiceId::from_number(service_number),
        service_name: format!("s{service_number}"),
        slot: u64::try_from(number).unwrap(),
        spec: spec.clone(),
        spec_version: Version { index: 1 },
        status: TaskStatus { state: TaskState::Pending, ..TaskStatus::default() },
        ..types::testing::task(number)
    }
}

/// Like [`task`], but in `state` on a node since second 1000, at which the tests begin.
pub(crate) fn placed(
    number: u128,
    service_number: u128,
    spec: &Arc<TaskSpec>,
    node_number: u128,
    state: TaskState,
) -> Task {
    Task {
        node_id: Some(NodeId::from_number(node_number)),
        status: TaskStatus {
            state,
            applied_at: Timestamp::from_secs(1000),
            ..TaskStatus::default()
        },
        ..task(number, service_number, spec)
    }
}
