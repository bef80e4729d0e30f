//! The reasons why a task waits for a volume even if all nodes are ready, with their sentences.

use std::fmt;

use types::service::labels::DISPOSABLE;
use types::stack::Rules;

/// Nodes are given by their hostnames.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// A move is switching from one copy to the other.
    Moving {
        volume: String,
        target: String,
    },
    /// A restore is about to replace the volumes of the slot.
    Restoring {
        target: String,
    },
    Missing {
        volume: String,
        node: String,
        remedy: String,
    },
    OnlyBackup {
        volume: String,
    },
    /// A stack declares it as external, so no task creates it.
    External {
        volume: String,
    },
    /// Restored managers have not heard from a node that may have created the volume.
    Unreported {
        volume: String,
        node: String,
    },
    /// Restored managers expect the volume on `source`, but only `nodes` have one.
    LeftSinceBackup {
        volume: String,
        source: String,
        nodes: Vec<String>,
    },
    /// An import or a recovery has left several copies, and no task shows which one is valid.
    RivalCopies {
        volume: String,
        nodes: Vec<String>,
        /// The nodes whose copies a service with this name has used last.
        last_used: Vec<String>,
    },
    /// The node with the data of a bind mount takes no tasks.
    BindMount {
        source: String,
        node: String,
        rules: Rules,
    },
    /// A task of another slot or service has yet to release the volume.
    InUse {
        volume: String,
        task: String,
    },
}

impl fmt::Display for Obstacle {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let awaited = match self {
            Self::Moving { volume, target } => {
                format!("volume {volume}, which is moving to node {target}")
            }
            Self::Restoring { target } => format!("the restore on node {target}"),
            Self::Missing { volume, node, remedy } => {
                format!("volume {volume}, which node {node} no longer has: {remedy}")
            }
            Self::OnlyBackup { volume } => format!(
                "volume {volume}, which has a backup but is on no node: to start without its \
                 data, run `swarmctl volume create --node NODE {volume}`"
            ),
            Self::External { volume } => format!(
                "the external volume {volume}, which no node has: correct its name, or run `swarmctl \
                 volume create --node NODE {volume}`"
            ),
            Self::Unreported { volume, node } => {
                format!(
                    "node {node} to report whether it has volume {volume}: start that node, or remove it if it is gone"
                )
            }
            Self::LeftSinceBackup { volume, source, nodes } => {
                let found = if nodes.is_empty() {
                    "no other node reports it".to_owned()
                } else {
                    format!("it is on {}", nodes.join(", "))
                };
                format!(
                    "volume {volume}, which node {source} had in the restored backup but no longer \
                     has ({found}): import the valid data with `swarmctl volume import --node NODE \
                     --replace {volume} FILE`, or start without it after `swarmctl volume create \
                     --node {source} {volume}`"
                )
            }
            Self::RivalCopies { volume, nodes, last_used } => {
                let mut text = format!(
                    "volume {volume}, which has different copies on {}: remove the \
                     outdated ones with `swarmctl volume rm --node NODE {volume}`, or select one \
                     with a constraint",
                    nodes.join(", ")
                );
                if let [node] = &last_used[..] {
                    text += &format!("; the service has last used the copy on {node}");
                }
                text
            }
            Self::BindMount { source, node, rules } if !rules.is_managed_by_deploy() => format!(
                "node {node}, which has the data of bind mount {source}: to use a copy, add a \
                 constraint that selects its node; if the files may be lost, name the mount's target \
                 in the label {DISPOSABLE}"
            ),
            Self::BindMount { source, node, .. } => format!(
                "node {node}, which has the data of bind mount {source}: to use a copy, run \
                 `swarmctl stack move STACK --to NODE`; to start without it, add a constraint that \
                 selects one other node"
            ),
            Self::InUse { volume, task } => format!("{task} to leave volume {volume}"),
        };
        write!(formatter, "waiting for {awaited}")
    }
}
