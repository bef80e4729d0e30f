//! Risks: the harm that a valid change can do, such as a second database on the same files.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Risk {
    pub kind: RiskKind,
    /// The name of the service.
    pub service: String,
    /// The data at risk: the source of a mount, which can have placeholders, or the path in the
    /// container for a volume without a name. For other risks, the setting or the task.
    pub subject: String,
    /// The hostnames of the nodes whose copies of the subject are at risk, if it concerns certain copies.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<String>,
    /// A sentence that names the service and the subject.
    pub problem: String,
    pub remedy: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RiskKind {
    /// Two containers can write to the same files at once.
    SecondWriter,
    /// Data stays on its node, but its service no longer sees it.
    LeftData,
    /// The next task will not have the data of the present one.
    UnkeptData,
    /// Tasks mount the same name on different nodes, and so see different files.
    SplitVolume,
    /// A route, a schedule or backups end.
    Ended,
    /// The files of a stack undo a change that a user has made to one of its services.
    Undone,
    /// A label looks like a setting, but has no effect.
    UnknownLabel,
    /// An update waits, because no node could run its new tasks.
    NoNode,
    /// A service that has run without a memory limit gets the default of deployers.
    AddedLimit,
    /// Visitors reach without its password or list of addresses what a route has protected.
    Unprotected,
    /// A kind that only a newer manager knows.
    Other,
}

impl Risk {
    /// Whether both are the same harm, although their texts may differ.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        (self.kind, &self.service, &self.subject) == (other.kind, &other.service, &other.subject)
    }
}

impl std::fmt::Display for Risk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.problem, self.remedy)
    }
}
