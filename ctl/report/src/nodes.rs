//! The names of nodes.

use std::collections::BTreeMap;

use itertools::Itertools as _;
use types::id::short_id;
use types::{Node, NodeId};

/// The hostname of each node. Machines from one image can have the same, and then also get their ID.
pub fn names<'a>(nodes: impl Iterator<Item = &'a Node> + Clone) -> BTreeMap<NodeId, String> {
    let counts = nodes.clone().counts_by(Node::hostname);
    let name = |node: &Node| match node.hostname() {
        hostname if counts[&hostname] > 1 => format!("{hostname} ({})", short_id(node.id.as_str())),
        hostname => hostname,
    };
    nodes.map(|node| (node.id, name(node))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_equal_hostnames_get_ids() {
        let nodes = [("vm", 1), ("db", 2), ("vm", 3)].map(|(hostname, number)| {
            let mut node = types::testing::node(number);
            node.description.get_or_insert_default().hostname = hostname.to_owned();
            node
        });
        let with_id = |index: usize| format!("vm ({})", short_id(nodes[index].id.as_str()));
        let found: Vec<_> = names(nodes.iter()).into_values().collect();
        assert_eq!(found, [with_id(0), "db".to_owned(), with_id(2)]);
    }
}
