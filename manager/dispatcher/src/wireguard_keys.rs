//! Validates the WireGuard keys that a node reports.

use std::collections::BTreeSet;

use store::State;
use types::NodeId;
use types::node::NodeDescription;

/// Maximum number of keys per node. A rotation needs at least the current, previous and next key.
const KEYS_MAX: usize = 4;

/// Removes keys that belong to other nodes, because peers would attribute their packets to this
/// node. Also removes those beyond [`KEYS_MAX`]. Returns the number of removed keys.
pub(crate) fn keep_own(description: &mut NodeDescription, node: NodeId, state: &State) -> usize {
    let stored = state
        .node(node)
        .and_then(|node| node.description.as_ref())
        .map_or(&[][..], |description| &description.network.wireguard_keys);
    // The stored keys were already checked.
    if description.network.wireguard_keys == stored {
        return 0;
    }
    let others = state.nodes().filter(|other| other.id != node);
    let reported = others.filter_map(|other| other.description.as_ref());
    retain_unclaimed(
        &mut description.network.wireguard_keys,
        reported.map(|reported| reported.network.wireguard_keys.as_slice()),
    )
}

fn retain_unclaimed<'a>(
    keys: &mut Vec<[u8; 32]>,
    others: impl Iterator<Item = &'a [[u8; 32]]>,
) -> usize {
    let count_before = keys.len();
    keys.truncate(KEYS_MAX);
    let taken: BTreeSet<[u8; 32]> = others.flatten().copied().collect();
    keys.retain(|key| !taken.contains(key));
    count_before - keys.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_belongs_to_the_node_that_reported_it_first() {
        let key = |number| [number; 32];
        let others = [vec![key(1), key(2)], vec![], vec![key(3)]];
        for (reported, expected) in [
            (vec![key(4), key(5)], vec![key(4), key(5)]),
            (vec![key(4), key(2)], vec![key(4)]),
            (vec![key(3), key(1)], vec![]),
            // Only the first `KEYS_MAX` keys are kept.
            ((4..14).map(key).collect(), (4..8).map(key).collect()),
        ] {
            let mut keys = reported.clone();
            let dropped = retain_unclaimed(&mut keys, others.iter().map(Vec::as_slice));
            assert_eq!(keys, expected);
            assert_eq!(dropped, reported.len() - expected.len());
        }
    }
}
