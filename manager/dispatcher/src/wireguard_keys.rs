//! Validates the WireGuard keys that a node reports.

use std::collections::BTreeSet;

use store::State;
use types::node::NodeDescription;
use types::{Node, NodeId};

/// Maximum number of keys per node. A rotation needs three: the current, previous and next key.
const KEYS_MAX: usize = 4;

pub(crate) type PublicKey = [u8; 32];

/// Removes the keys beyond [`KEYS_MAX`] and those of other nodes, whose packets would otherwise be
/// attributed to this node. Returns the number of removed keys.
pub(crate) fn keep_own_keys(description: &mut NodeDescription, id: NodeId, state: &State) -> usize {
    let reported = &mut description.network.wireguard_keys;
    // The stored keys were already checked.
    if state.node(id).map(|node| stored_keys(node)).unwrap_or_default() == reported.as_slice() {
        return 0;
    }
    let others = state.nodes().filter(|other| other.id != id);
    remove_foreign(reported, others.map(|other| stored_keys(other)))
}

pub(crate) fn stored_keys(node: &Node) -> &[PublicKey] {
    let description = node.description.as_ref();
    description.map_or(&[], |description| description.network.wireguard_keys.as_slice())
}

/// Keeps the first [`KEYS_MAX`] keys, except those of `others`. Returns how many it removed.
fn remove_foreign<'a>(
    keys: &mut Vec<PublicKey>,
    others: impl Iterator<Item = &'a [PublicKey]>,
) -> usize {
    let count_before = keys.len();
    keys.truncate(KEYS_MAX);
    let foreign: BTreeSet<PublicKey> = others.flatten().copied().collect();
    keys.retain(|key| !foreign.contains(key));
    count_before - keys.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_belongs_to_the_node_that_reported_it_first() {
        let key = |number| [number; 32];
        let others = [vec![key(1), key(2)], vec![], vec![key(3)]];
        for (mut keys, expected) in [
            (vec![key(4), key(5)], vec![key(4), key(5)]),
            (vec![key(4), key(2)], vec![key(4)]),
            (vec![key(3), key(1)], vec![]),
            // Only the first `KEYS_MAX` keys are kept.
            ((4..14).map(key).collect(), (4..8).map(key).collect()),
        ] {
            let reported_count = keys.len();
            let removed = remove_foreign(&mut keys, others.iter().map(Vec::as_slice));
            assert_eq!(keys, expected);
            assert_eq!(removed, reported_count - expected.len());
        }
    }
}
