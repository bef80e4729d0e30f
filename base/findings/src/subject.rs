//! The objects that have findings.

use types::{Node, Service};

/// The object that has a problem, by its name. A node and a service can have the same name.
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
#[display("{}", self.name())]
pub enum Subject {
    Swarm,
    /// The daemon to which the client is connected.
    Daemon,
    /// A node, or a machine outside of a swarm.
    Node(String),
    Service(String),
    Stack(String),
    /// The host of a route.
    Host(String),
    /// The backups of a slot such as `db.1`, or of the swarm.
    Backup(String),
    Client(String),
    Registry(String),
}

impl Subject {
    #[must_use]
    pub fn of_node(node: &Node) -> Self {
        Self::Node(node.hostname())
    }

    #[must_use]
    pub fn of_service(service: &Service) -> Self {
        Self::Service(service.spec.name.clone())
    }

    #[must_use]
    pub fn is_service(&self, name: &str) -> bool {
        matches!(self, Self::Service(own) if own == name)
    }

    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Swarm => "swarm",
            Self::Daemon => "swarmd",
            Self::Node(name)
            | Self::Service(name)
            | Self::Stack(name)
            | Self::Host(name)
            | Self::Backup(name)
            | Self::Client(name)
            | Self::Registry(name) => name,
        }
    }
}
