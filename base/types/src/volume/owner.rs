//! The owners of a volume as its node knows them, and what they protect it from.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::local::PROJECT_LABEL;
use crate::stack::STACK_LABEL;
use crate::volume::{ANONYMOUS_LABEL, allows_many_writers};
use crate::{Labels, Timestamp};

/// The number of services that a sentence names.
const NAMES_MAX: usize = 3;

/// A service that mounts a volume, whether or not it has a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeOwner {
    /// The name of the service.
    pub service: String,
    /// The slots that use this copy of the volume, or wait for it.
    pub slots: BTreeSet<u64>,
    /// Whether the service's mount marks the volume as meant for several writers.
    pub allows_many_writers: bool,
}

/// The leader's statement about the volumes of one node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OwnerList {
    /// The swarm's last recovery, which can set the `version` back.
    pub recovered_at: Timestamp,
    /// The store index of the leader's state.
    pub version: u64,
    /// The owners by the name of the volume. The list says nothing about a volume that it lacks.
    pub volumes: BTreeMap<String, Vec<VolumeOwner>>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Ownership {
    /// No leader has named the owners since a move or a restore has created the volume, or the
    /// node has no record of them.
    #[default]
    Unknown,
    Known(Vec<VolumeOwner>),
    /// A service owned the volume when the machine left its swarm, and may still wait for it there.
    /// No task can write to it, so local containers may.
    Former,
}

impl Ownership {
    /// No service owns the volume.
    pub const NONE: Self = Self::Known(Vec::new());

    /// The owners, as far as they are known.
    pub fn owners(&self) -> &[VolumeOwner] {
        match self {
            Self::Unknown | Self::Former => &[],
            Self::Known(owners) => owners,
        }
    }

    /// Whether a volume with these labels survives all removals that do not name it.
    pub fn keeps(&self, labels: &Labels) -> bool {
        match self {
            // Only local containers and users create volumes with this label.
            Self::Unknown => !labels.contains_key(ANONYMOUS_LABEL),
            Self::Known(owners) => !owners.is_empty(),
            Self::Former => true,
        }
    }

    /// Names the owners of a volume with these labels, such as `service shop_db`. While they are
    /// unknown, the stack that has created the volume stands for them.
    pub fn holder(&self, labels: &Labels) -> Option<String> {
        if *self == Self::Unknown {
            return labels.get(STACK_LABEL).map(|stack| format!("stack {stack}"));
        }
        let owners = self.owners();
        let first: Vec<&str> = owners.iter().take(NAMES_MAX).map(|owner| &*owner.service).collect();
        let names = first.join(", ");
        match owners.len() {
            0 => None,
            1 => Some(format!("service {names}")),
            2..=NAMES_MAX => Some(format!("services {names}")),
            count => Some(format!("services {names} and {} more", count - NAMES_MAX)),
        }
    }

    /// Whether a project of Docker Compose probably mounts this volume as its own. Its requests do
    /// not say which volumes are external. So a volume counts if the project would derive its name,
    /// and it belongs to that project or to a stack with the same name.
    pub fn is_of_project(&self, name: &str, labels: &Labels, project: &str) -> bool {
        let prefix = format!("{project}_");
        let is_creator = |label: &str| labels.get(label).is_some_and(|value| value == project);
        // An imported volume has no labels, so only the names of its owners show their stack.
        let is_of_stack = is_creator(STACK_LABEL)
            || (!labels.contains_key(STACK_LABEL)
                && self.owners().iter().any(|owner| owner.service.starts_with(&prefix)));
        name.starts_with(&prefix) && (is_creator(PROJECT_LABEL) || is_of_stack)
    }

    /// Whether the labels of the volume, or all of its owners, expect other writers.
    pub fn allows_many_writers(&self, labels: &Labels) -> bool {
        let owners = self.owners();
        allows_many_writers(labels)
            || (!owners.is_empty() && owners.iter().all(|owner| owner.allows_many_writers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn owned_by(services: &[&str]) -> Ownership {
        let owner = |name: &&str| VolumeOwner { service: (*name).into(), ..VolumeOwner::default() };
        Ownership::Known(services.iter().map(owner).collect())
    }

    #[test]
    fn volume_of_another_application_counts_as_external() {
        for (name, label, value, owner, expected) in [
            ("shop_data", STACK_LABEL, "shop", "shop_db", true),
            ("shop_data", PROJECT_LABEL, "shop", "db", true),
            ("shop_data", "team", "shop", "shop_db", true),
            ("shop_data", "team", "shop", "db", false),
            ("shop_base_data", STACK_LABEL, "shop_base", "shop_base_db", false),
            ("data", STACK_LABEL, "shop", "shop_db", false),
        ] {
            let labels = [(label.to_owned(), value.to_owned())].into();
            let is_own = owned_by(&[owner]).is_of_project(name, &labels, "shop");
            assert_eq!(is_own, expected, "{name} {labels:?} {owner}");
        }
    }

    #[test]
    fn volumes_with_owners_or_unknown_owners_are_kept() {
        for (ownership, label, is_kept, holder) in [
            (Ownership::NONE, STACK_LABEL, false, None),
            (Ownership::Unknown, "team", true, None),
            (Ownership::Former, STACK_LABEL, true, None),
            (Ownership::Unknown, STACK_LABEL, true, Some("stack shop")),
            (Ownership::Unknown, ANONYMOUS_LABEL, false, None),
            (owned_by(&["db"]), ANONYMOUS_LABEL, true, Some("service db")),
            (owned_by(&["a", "b"]), "team", true, Some("services a, b")),
            (owned_by(&["a", "b", "c", "d"]), "team", true, Some("services a, b, c and 1 more")),
        ] {
            let labels = [(label.to_owned(), "shop".to_owned())].into();
            assert_eq!(ownership.keeps(&labels), is_kept, "{ownership:?} {label}");
            assert_eq!(ownership.holder(&labels).as_deref(), holder);
        }
    }
}
