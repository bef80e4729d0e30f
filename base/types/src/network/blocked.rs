//! The destinations that a node's firewall blocks for a container. A task has them in a container
//! label, such as `swarm.blocked=nodes,link-local`, which managers add for deployers.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Labels;

pub const BLOCKED_LABEL: &str = "swarm.blocked";

// The words in the label. They are also the grants that open these destinations to a deployer.
pub const NODES: &str = "nodes";
pub const LINK_LOCAL: &str = "link-local";

/// The destinations to which a container cannot open connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Blocked {
    /// The addresses of all nodes, except for routes and published ports.
    pub nodes: bool,
    /// 169.254.0.0/16 and fe80::/10.
    pub link_local: bool,
}

impl Blocked {
    pub const ALL: Self = Self { nodes: true, link_local: true };

    /// Reads the labels of a container. The error names the invalid value.
    pub fn parse(labels: &Labels) -> Result<Self, String> {
        let mut blocked = Self::default();
        let Some(value) = labels.get(BLOCKED_LABEL) else { return Ok(blocked) };
        for word in value.split(',') {
            match word {
                NODES => blocked.nodes = true,
                LINK_LOCAL => blocked.link_local = true,
                _ => {
                    return Err(format!(
                        "invalid label {BLOCKED_LABEL}={value:?}: use {NODES}, {LINK_LOCAL}, or \
                         both with a comma"
                    ));
                }
            }
        }
        Ok(blocked)
    }

    /// Like [`Self::parse`], but an invalid value blocks everything.
    #[must_use]
    pub fn of(labels: &Labels) -> Self {
        Self::parse(labels).unwrap_or(Self::ALL)
    }

    #[must_use]
    pub fn is_any(self) -> bool {
        self.nodes || self.link_local
    }

    /// The destinations that this blocks, and `other` does not.
    #[must_use]
    pub fn without(self, other: Self) -> Self {
        Self { nodes: self.nodes && !other.nodes, link_local: self.link_local && !other.link_local }
    }

    /// Adds these destinations to the label. An invalid label stays, so that validation reports it.
    pub fn add_to(self, labels: &mut Labels) {
        if let Ok(Self { nodes, link_local }) = Self::parse(labels)
            && self.is_any()
        {
            let both =
                Self { nodes: nodes || self.nodes, link_local: link_local || self.link_local };
            labels.insert(BLOCKED_LABEL.to_owned(), both.to_string());
        }
    }
}

/// The value of the label.
impl fmt::Display for Blocked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let words = [self.nodes.then_some(NODES), self.link_local.then_some(LINK_LOCAL)];
        f.pad(&Vec::from_iter(words.into_iter().flatten()).join(","))
    }
}
