//! The records of the data that a deployment has saved, and of the data that a rollback returns.

use crate::deployer::Confinement;
use crate::stack::saving::WrittenData;
use crate::volume_trash::TrashEntry;
use crate::{Author, NodeId, Timestamp};

/// Label of a volume that has got the data of another stack, with the name of that stack.
pub const COPIED_FROM_LABEL: &str = "swarm.copied-from";

/// The data that was saved just before a deployment of a stack.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saving {
    /// Whether the deployment could change data. Later copies then no longer suit earlier ones.
    pub is_release: bool,
    pub copies: Vec<ReturnedVolume>,
}

/// The data that a rollback returns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataReturn {
    /// The number of the deployment to whose data the stack returns.
    pub target: u64,
    pub volumes: Vec<ReturnedVolume>,
}

/// A volume or an absolute path, and the saved copy that replaces it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReturnedVolume {
    pub name: String,
    /// The node with the entry. For a snapshot, it is that of the volume, if any node has it.
    pub node: Option<NodeId>,
    pub saved_at: Timestamp,
    /// The ID of an entry in the trash of the node, or of a snapshot.
    pub source: String,
    /// For a snapshot, the name of the service that it belongs to. It is empty for an entry.
    pub service: String,
    /// For a snapshot, the slot of that service.
    pub slot: u64,
    /// In a copy between stacks, the volume or path of the other stack.
    pub original: Option<String>,
}

impl ReturnedVolume {
    /// The copy in the trash of a node.
    #[must_use]
    pub fn of_entry(node: Option<NodeId>, entry: &TrashEntry) -> Self {
        Self {
            name: entry.volume.clone(),
            node,
            saved_at: entry.created_at,
            source: entry.id.clone(),
            service: String::new(),
            slot: 0,
            original: None,
        }
    }

    /// The name that the data has in its entry or snapshot.
    #[must_use]
    pub fn saved_name(&self) -> &String {
        self.original.as_ref().unwrap_or(&self.name)
    }

    #[must_use]
    pub fn is_from_backup(&self) -> bool {
        !self.service.is_empty()
    }

    /// The node on which this one of `all` copies replaces data. If its volume has moved, that is
    /// the only node that has the name now, and no copy of its own. `None` if that is ambiguous.
    #[must_use]
    pub fn holder(&self, all: &[Self], written: &[WrittenData]) -> Option<NodeId> {
        let same = written.iter().filter(|data| data.name == self.name);
        let mut nodes = Vec::from_iter(same.filter_map(WrittenData::node));
        if nodes.is_empty() || nodes.iter().any(|node| self.node == Some(*node)) {
            return self.node;
        }
        let mut twins = Vec::from_iter(all.iter().filter(|copy| copy.name == self.name));
        twins.retain(|copy| {
            let position = nodes.iter().position(|node| copy.node == Some(*node));
            position.map(|position| nodes.remove(position)).is_none()
        });
        match (&nodes[..], twins.len()) {
            ([], _) => self.node,
            ([only], 1) => Some(*only),
            _ => None,
        }
    }
}

/// The part of a move that makes it a part of a return.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReturnOrder {
    pub stack: String,
    /// A random number, which all moves of one return share.
    pub attempt: u64,
    /// The numbers of the deployment that it replaces, and of the one to which it returns.
    pub present: u64,
    pub target: u64,
    /// The user in whose name, and within whose limits, the leader stores the earlier specs.
    pub author: Option<Author>,
    pub deployer: Option<Confinement>,
    /// The entries of one trash, or the volumes of one snapshot.
    pub copies: Vec<ReturnedVolume>,
    /// The stack that has saved them, if that is another one.
    pub source: Option<String>,
}

impl ReturnOrder {
    /// The label for the volumes that it fills with the data of another stack.
    #[must_use]
    pub fn source_label(&self) -> Option<(String, String)> {
        Some((COPIED_FROM_LABEL.to_owned(), self.source.clone()?))
    }

    /// The node whose trash has the copies. `None` for a snapshot.
    #[must_use]
    pub fn trash_node(&self) -> Option<NodeId> {
        self.copies.first().filter(|copy| !copy.is_from_backup())?.node
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::stack::saving::Storage;

    #[test]
    fn copy_follows_its_volume_unless_that_is_ambiguous() {
        let copy = |node: &u128| ReturnedVolume {
            original: None,
            name: "db".to_owned(),
            node: Some(NodeId::from_number(*node)),
            saved_at: Timestamp(1),
            source: String::new(),
            service: String::new(),
            slot: 0,
        };
        let data = |node: &u128| WrittenData {
            name: "db".to_owned(),
            storage: Storage::Node { id: NodeId::from_number(*node), hostname: String::new() },
        };
        for (saved_on, present_on, expected) in [
            (&[1][..], &[1][..], Some(1)),
            (&[1], &[], Some(1)),
            (&[1], &[2], Some(2)),
            (&[1, 2], &[2, 3], Some(3)),
            (&[1, 2], &[2], Some(1)),
            (&[1], &[2, 3], None),
            (&[1, 2], &[3], None),
        ] {
            let all = Vec::from_iter(saved_on.iter().map(copy));
            let holder = all[0].holder(&all, &Vec::from_iter(present_on.iter().map(data)));
            assert_eq!(holder, expected.map(NodeId::from_number), "{saved_on:?} {present_on:?}");
        }
    }
}
