//! Risks: the harm that a valid change can do, such as a second database on the same files. The
//! managers refuse a write with a risk, unless the user accepts its kind.

use std::collections::BTreeSet;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(rename_all = "PascalCase")]
#[display("{problem}: {remedy}")]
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
    /// Whether the user has accepted its kind, or has ordered exactly this, as by scaling to 0.
    #[serde(default)]
    pub is_accepted: bool,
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
    /// A label looks like a setting, but has no effect. Or a secret replaces a variable.
    UnknownLabel,
    /// An update waits, because no node could run its new tasks.
    NoNode,
    /// A service that has run without a memory limit gets the default of deployers.
    AddedLimit,
    /// Visitors reach without its password or list of addresses what a route has protected.
    Unprotected,
    /// A service keeps running, although it has left the files of its stack.
    Leftover,
    /// A deployment sends a file with passwords, or one from outside of its project.
    PrivateFile,
    /// The data is from another major version of its program.
    OtherVersion,
    /// The files of another application take over a stack that is named after its directory.
    OtherProject,
    /// A release can change data of which it has no copy.
    Unsaved,
    /// A stack gets the data of another one, without a trusted job that masks it.
    Unmasked,
    /// A stack gets the images of another commit than its files have.
    OtherCommit,
    /// Tasks on different nodes can get the same address of a physical network.
    SameAddress,
    /// A kind that only a newer manager knows.
    Other,
}

impl RiskKind {
    /// Each kind with its name in `--accept`.
    pub const NAMES: [(Self, &str); 19] = [
        (Self::SecondWriter, "second-writer"),
        (Self::LeftData, "left-data"),
        (Self::UnkeptData, "unkept-data"),
        (Self::SplitVolume, "split-volume"),
        (Self::Ended, "ended"),
        (Self::Undone, "undone"),
        (Self::UnknownLabel, "unknown-label"),
        (Self::NoNode, "no-node"),
        (Self::AddedLimit, "added-limit"),
        (Self::Unprotected, "unprotected"),
        (Self::Leftover, "leftover"),
        (Self::PrivateFile, "private-file"),
        (Self::OtherVersion, "other-version"),
        (Self::OtherProject, "other-project"),
        (Self::Unsaved, "unsaved"),
        (Self::Unmasked, "unmasked"),
        (Self::OtherCommit, "other-commit"),
        (Self::SameAddress, "same-address"),
        (Self::Other, "other"),
    ];
}

impl FromStr for RiskKind {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::NAMES.into_iter().find(|(_, name)| *name == text);
        found.map(|(kind, _)| kind).ok_or_else(|| {
            let names = Self::NAMES.map(|(_, name)| name).join(", ");
            format!("{text:.40?} is no kind of risk: use one of {names}")
        })
    }
}

/// A set of kinds. As a text, it has their names with commas between them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RiskKinds(pub BTreeSet<RiskKind>);

impl RiskKinds {
    #[must_use]
    pub fn all() -> Self {
        Self(RiskKind::NAMES.into_iter().map(|(kind, _)| kind).collect())
    }

    /// The kinds that the user would have to accept for these risks.
    pub fn unaccepted<'r>(risks: impl IntoIterator<Item = &'r Risk>) -> Self {
        Self(risks.into_iter().filter(|risk| !risk.is_accepted).map(|risk| risk.kind).collect())
    }

    /// Marks the risks that have one of these kinds.
    pub fn accept<'r>(&self, risks: impl IntoIterator<Item = &'r mut Risk>) {
        for risk in risks {
            risk.is_accepted |= self.0.contains(&risk.kind);
        }
    }
}

impl FromStr for RiskKinds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let names = text.split(',').map(str::trim).filter(|name| !name.is_empty());
        names.map(str::parse).collect::<Result<_, _>>().map(Self)
    }
}

impl std::fmt::Display for RiskKinds {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let own = RiskKind::NAMES.into_iter().filter(|(kind, _)| self.0.contains(kind));
        f.write_str(&Vec::from_iter(own.map(|(_, name)| name)).join(","))
    }
}

impl Risk {
    #[must_use]
    pub fn new(
        kind: RiskKind,
        service: &str,
        subject: &str,
        problem: String,
        remedy: &str,
    ) -> Self {
        Self {
            kind,
            service: service.to_owned(),
            subject: subject.to_owned(),
            nodes: vec![],
            problem,
            remedy: remedy.to_owned(),
            is_accepted: false,
        }
    }

    /// Whether both are the same harm, although their texts may differ.
    #[must_use]
    pub fn is_same(&self, other: &Self) -> bool {
        (self.kind, &self.service, &self.subject) == (other.kind, &other.service, &other.subject)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_have_the_same_names_in_options_and_in_json() {
        let all = RiskKinds::all();
        assert_eq!(all.to_string().parse(), Ok(all));
        for (kind, name) in RiskKind::NAMES {
            assert_eq!(serde_json::to_value(kind).unwrap(), name);
        }
        let error = "left-data, all".parse::<RiskKinds>().unwrap_err();
        assert!(error.contains("\"all\"") && error.contains("second-writer"), "{error}");
    }
}
