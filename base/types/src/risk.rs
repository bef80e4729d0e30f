//! Risks: the harm that a valid change can do, such as a second database on the same files.

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Risk {
    pub kind: RiskKind,
    /// The name of the service.
    pub service: String,
    /// The data at risk: the source of a mount, which can have placeholders, or the path in the
    /// container for a volume without a name.
    pub subject: String,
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
    /// A kind that only a newer manager knows.
    Other,
}

impl std::fmt::Display for Risk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.problem, self.remedy)
    }
}
