//! Kinds of events: those of Docker, tasks, and the audit log.

use std::str::FromStr;

/// Kind of the object of an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Display)]
#[display("{}", self.name())]
pub enum EventKind {
    /// A change of an object by a user, or the use of a container. Its attribute `type` is the kind
    /// of the object.
    Audit,
    Builder,
    Config,
    Container,
    Daemon,
    Image,
    Network,
    Node,
    Secret,
    Service,
    Task,
    Volume,
}

impl EventKind {
    /// All kinds, sorted by name.
    pub const ALL: [Self; 12] = [
        Self::Audit,
        Self::Builder,
        Self::Config,
        Self::Container,
        Self::Daemon,
        Self::Image,
        Self::Network,
        Self::Node,
        Self::Secret,
        Self::Service,
        Self::Task,
        Self::Volume,
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Audit => "audit",
            Self::Builder => "builder",
            Self::Config => "config",
            Self::Container => "container",
            Self::Daemon => "daemon",
            Self::Image => "image",
            Self::Network => "network",
            Self::Node => "node",
            Self::Secret => "secret",
            Self::Service => "service",
            Self::Task => "task",
            Self::Volume => "volume",
        }
    }
}

impl FromStr for EventKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let kind = Self::ALL.into_iter().find(|kind| kind.name() == text);
        kind.ok_or_else(|| format!("{text:?} is not a type of events"))
    }
}
