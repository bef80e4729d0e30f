//! The object that a request has not found, for which a client can suggest a similar name.

/// The kinds of objects that users select by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameKind {
    Config,
    Container,
    Context,
    Image,
    Job,
    Network,
    Node,
    Plugin,
    Route,
    Secret,
    Service,
    Stack,
    Task,
    Volume,
}

impl NameKind {
    const ALL: [Self; 14] = [
        Self::Config,
        Self::Container,
        Self::Context,
        Self::Image,
        Self::Job,
        Self::Network,
        Self::Node,
        Self::Plugin,
        Self::Route,
        Self::Secret,
        Self::Service,
        Self::Stack,
        Self::Task,
        Self::Volume,
    ];

    #[must_use]
    pub fn named(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.as_str() == word)
    }

    /// The word in commands, and in the metadata of errors.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Container => "container",
            Self::Context => "context",
            Self::Image => "image",
            Self::Job => "job",
            Self::Network => "network",
            Self::Node => "node",
            Self::Plugin => "plugin",
            Self::Route => "route",
            Self::Secret => "secret",
            Self::Service => "service",
            Self::Stack => "stack",
            Self::Task => "task",
            Self::Volume => "volume",
        }
    }
}

/// A name that selects no object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// The kinds of objects that were searched.
    pub kinds: Vec<NameKind>,
    pub name: String,
}

impl Missing {
    #[must_use]
    pub fn new(kind: NameKind, name: &str) -> Self {
        Self { kinds: vec![kind], name: name.to_owned() }
    }
}
