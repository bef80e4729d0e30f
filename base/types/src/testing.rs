//! Default objects, in which tests change the fields that matter to them. `number` sets the ID.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::access::Access;
use crate::cluster::{ClusterLock, RootCaState};
use crate::network::{EndpointSpec, NetworkAttachmentSpec, NetworkTarget, PublishedPort};
use crate::node::{NodeDescription, NodeState, NodeStatus};
use crate::resources::Resources;
use crate::{
    Cluster, ClusterId, ClusterSpec, FEATURE_LEVEL, Meta, NetworkId, Node, NodeId, Platform,
    SecretBytes, Service, ServiceId, ServiceSpec, Task, TaskId, TaskSpec, Timestamp,
};

/// A cluster without keys.
#[must_use]
pub fn cluster() -> Cluster {
    Cluster {
        id: ClusterId::from_number(1),
        meta: Meta::default(),
        spec: ClusterSpec::default(),
        root_ca: RootCaState::default(),
        lock: ClusterLock::default(),
        revoked: BTreeMap::new(),
        gossip_keys: vec![],
        gossip_keys_at: Timestamp::default(),
        timeout_factor: 0, // Not set, which means 1.
        lost_volumes: vec![],
        lost_images: vec![],
        volume_moves: vec![],
        backups: None,
        acme_account: None,
        notifications: crate::cluster::Notifications::default(),
        access: Access::default(),
        content_key: SecretBytes::default(),
        feature_level: FEATURE_LEVEL,
        is_settled: true,
    }
}

/// A replicated service with the name `web`.
#[must_use]
pub fn service(number: u128) -> Service {
    let spec = ServiceSpec { name: "web".to_owned(), ..ServiceSpec::default() };
    Service::new(ServiceId::from_number(number), spec)
}

/// A new task in slot 1 of `service(1)`.
#[must_use]
pub fn task(number: u128) -> Task {
    Task::new(TaskId::from_number(number), &service(1), 1)
}

/// A service `s{number}` that publishes these ports. On network `N`, it has the alias `aliasN`.
#[must_use]
pub fn service_on(number: u128, network_numbers: &[u128], ports: &[PublishedPort]) -> Service {
    let attachments = network_numbers.iter().map(|network| NetworkAttachmentSpec {
        target: NetworkTarget::Id(NetworkId::from_number(*network)),
        aliases: vec![format!("alias{network}")],
        ..NetworkAttachmentSpec::default()
    });
    let task = TaskSpec { networks: attachments.collect(), ..TaskSpec::default() };
    let spec = ServiceSpec {
        name: format!("s{number}"),
        task: Arc::new(task),
        endpoint: EndpointSpec { ports: ports.to_vec(), ..EndpointSpec::default() },
        ..ServiceSpec::default()
    };
    Service::new(ServiceId::from_number(number), spec)
}

/// A ready node with four processors and 4 GiB of memory. Its hostname is `n` and the number.
#[must_use]
pub fn node(number: u128) -> Node {
    Node {
        description: Some(NodeDescription {
            hostname: format!("n{number}"),
            platform: Platform::new("linux", "x86_64"),
            resources: Resources {
                nano_cpus: 4_000_000_000,
                memory_bytes: 4 << 30,
                ..Resources::default()
            },
            feature_level: FEATURE_LEVEL,
            ..NodeDescription::default()
        }),
        status: NodeStatus { state: NodeState::Ready, ..NodeStatus::default() },
        ..Node::new(NodeId::from_number(number))
    }
}
