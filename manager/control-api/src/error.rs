//! Errors of requests, with messages for users.

use store::{Kind, ProposeError, Refusal, RefusalReason};
use types::missing::{Missing, NameKind};
use types::risk::Risk;

use crate::Invalid;

/// The reason why a request failed. Nothing changed, except where a variant says otherwise.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A field has an invalid value.
    #[error(transparent)]
    Invalid(#[from] Invalid),
    /// The list does not support a filter.
    #[error(transparent)]
    Filter(#[from] types::filter::InvalidFilter),
    /// No object of the store, such as a service, has this ID, name or ID prefix.
    #[error("{kind} {key} not found")]
    NotFound {
        kind: Kind,
        /// The name, ID or ID prefix in the request.
        key: String,
    },
    /// Like `NotFound`, for a request that accepts both kinds.
    #[error("service or task {0} not found")]
    NoServiceOrTask(String),
    /// No object belongs to a stack with this name.
    #[error("nothing found in stack: {0}")]
    NoStack(String),
    /// Several objects have this name or ID prefix.
    #[error("{kind} {key} is ambiguous ({count} matches found): use more characters of the ID")]
    Ambiguous {
        kind: Kind,
        /// The name, ID or ID prefix in the request.
        key: String,
        /// Number of matching objects.
        count: usize,
    },
    /// A service names a network that the swarm does not have. A node may have one with this name.
    #[error(
        "network {key} not found in the swarm, and services cannot use networks of a single node \
         (scope local): create an overlay network"
    )]
    NoNetwork {
        /// The name, ID or ID prefix in the request.
        key: String,
    },
    /// Like `NotFound`, for entries inside the cluster object, such as clients and join tokens.
    #[error("{what} {key} not found")]
    Unknown {
        /// The kind of entry, such as `client`.
        what: &'static str,
        /// The name, ID or ID prefix in the request.
        key: String,
    },
    /// Like `NameTaken`, for entries inside the cluster object: clients and join tokens.
    #[error("{what} {name} already exists")]
    Exists {
        /// The kind of entry, such as `client`.
        what: &'static str,
        name: String,
    },
    /// Another object of the store has this name.
    #[error("name conflicts with an existing object: {kind} {name} already exists")]
    NameTaken { kind: Kind, name: String },
    /// The object changed since it was read.
    #[error("update out of sequence: {object} changed since it was read, read it again and retry")]
    Stale {
        /// Kind and name of the object.
        object: String,
    },
    /// The current state of the cluster does not allow the request.
    #[error("{0}")]
    Precondition(String),
    /// The write has risks that the user has not accepted. Each front end adds its way to do that.
    #[error("nothing was changed, because {}", describe_risks(.0))]
    Risks(Vec<Risk>),
    /// Like Docker Swarm, the API never allows this change, such as renaming a service.
    #[error("{0}")]
    Unsupported(String),
    /// The cluster object does not exist yet, because the first manager is still starting.
    #[error("the swarm is not ready yet: try again in a moment")]
    NotReady,
    /// A join token, an unlock key or the signer of the root CA could not be created.
    #[error("failed to create join token: {0}")]
    Token(String),
    /// The content of a secret could not be sealed or opened.
    #[error("failed to seal or open the secret: {0}")]
    Seal(seal::Error),
    /// Neither the registry nor a node has the image.
    #[error("No such image: {image}: {reason}, and no node has it")]
    NoImage {
        image: String,
        /// The error of the registry.
        reason: String,
    },
    /// The registry rejected credentials.
    #[error("{0}")]
    Registry(String),
    /// Container logs are not available.
    #[error("failed to read container logs: {0}")]
    Logs(String),
    /// The networks of the nodes could not be verified.
    #[error("failed to verify networks: {0}")]
    Checks(String),
    /// The leader did not permit a request to a container.
    #[error("failed to reach the container: {0}")]
    Container(String),
    /// Some objects of a stack are invalid.
    #[error("{}", in_one_line(.0))]
    Objects(Vec<ObjectProblem>),
    /// The change was not committed, or its result is unknown. Convert with `from_propose`, not
    /// with `?`, if the store may have refused it: refusals have more specific variants.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The reason why one object of a stack was rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectProblem {
    pub kind: Kind,
    pub name: String,
    /// The path of the field in Docker's JSON, such as `ContainerSpec.Image`; empty if unknown.
    pub field: String,
    /// The invalid part of the field, such as a port; empty if the whole field is invalid.
    pub value: String,
    pub problem: String,
    /// Lines that show how to solve it.
    pub advice: Option<String>,
}

fn describe_risks(risks: &[Risk]) -> String {
    const SHOWN_MAX: usize = 5;
    let mut texts = Vec::from_iter(risks.iter().take(SHOWN_MAX).map(Risk::to_string));
    texts.extend((risks.len() > SHOWN_MAX).then(|| "further risks follow".to_owned()));
    texts.join(". Also, ")
}

fn in_one_line(problems: &[ObjectProblem]) -> String {
    let line = |ObjectProblem { kind, name, problem, .. }: &ObjectProblem| {
        format!("{kind} {name}: {problem}")
    };
    problems.iter().map(line).collect::<Vec<_>>().join("; ")
}

impl Error {
    /// The object that the request has not found.
    #[must_use]
    pub fn missing(&self) -> Option<Missing> {
        match self {
            Self::NotFound { kind, key } => {
                Some(Missing::new(NameKind::named(&kind.to_string())?, key))
            }
            Self::NoServiceOrTask(key) => {
                Some(Missing { kinds: vec![NameKind::Service, NameKind::Task], name: key.clone() })
            }
            Self::NoStack(name) => Some(Missing::new(NameKind::Stack, name)),
            _ => None,
        }
    }

    /// Converts a refusal by a `State::check_*` method, which runs before a proposal, into the
    /// error that the proposal would have had. The index of the action is irrelevant here.
    pub(crate) fn from_check((reason, object): (RefusalReason, String)) -> Self {
        Self::from_propose(ProposeError::Refused(Refusal { action: 0, reason, object }))
    }

    /// Converts the error of a proposal into the error of the request.
    pub(crate) fn from_propose(error: ProposeError) -> Self {
        let ProposeError::Refused(refusal) = error else { return Self::Propose(error) };
        let Refusal { reason, object, .. } = &refusal;
        // Except for a conflict, where it is a complete message, `object` is a kind and a name.
        match (reason, Kind::split_name(object)) {
            (RefusalReason::Conflict, _) => Self::Precondition(object.clone()),
            (RefusalReason::NameTaken, Some((kind, name))) => {
                Self::NameTaken { kind, name: name.to_owned() }
            }
            (RefusalReason::NotFound, Some((kind, key))) => {
                Self::NotFound { kind, key: key.to_owned() }
            }
            (RefusalReason::Stale, Some(_)) => Self::Stale { object: object.clone() },
            (RefusalReason::InUse, Some(_)) => Self::Precondition(format!("{object} is in use")),
            (RefusalReason::Malformed | RefusalReason::Exists, _) | (_, None) => {
                Self::Propose(refusal.into())
            }
        }
    }
}
