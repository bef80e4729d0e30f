//! Identity of a node in gossip.

use std::net::SocketAddr;
use types::NodeId;

/// Increase of the generation when a node was declared dead by mistake, in milliseconds like the
/// initial generation.
const GENERATION_STEP: u64 = 1000;

/// Maximum number of doublings, enough to exceed any clock that was ever set.
const DOUBLINGS_MAX: u32 = 40;

/// An incarnation of a node.
///
/// An incarnation that was declared dead stays dead. A node that returns, or was declared dead by
/// mistake, uses a later generation.
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    pub node: NodeId,
    /// Generation: later incarnations have a greater one. The initial value is the Unix time in
    /// milliseconds, so a restarted process is ahead of its predecessor.
    pub generation: u64,
    pub address: SocketAddr,
    /// Number of renewals. Only known to the node itself.
    renewals: u32,
}

impl Identity {
    /// Creates the identity of an incarnation.
    #[must_use]
    pub fn new(node: NodeId, generation: u64, address: SocketAddr) -> Self {
        Self { node, generation, address, renewals: 0 }
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        (self.node, self.generation, self.address) == (other.node, other.generation, other.address)
    }
}

impl Eq for Identity {}

impl foca::Identity for Identity {
    type Addr = NodeId;

    fn renew(&self) -> Option<Self> {
        // The step doubles, because other nodes may remember a generation far in the future after a
        // clock was set back.
        let step = GENERATION_STEP << self.renewals.min(DOUBLINGS_MAX);
        Some(Self {
            generation: self.generation.checked_add(step)?,
            renewals: self.renewals + 1,
            ..*self
        })
    }

    fn addr(&self) -> NodeId {
        self.node
    }

    fn win_addr_conflict(&self, adversary: &Self) -> bool {
        self.generation > adversary.generation
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use foca::Identity as _;

    #[test]
    fn node_rejoins_after_its_clock_was_set_back() {
        let address = "10.0.0.1:7946".parse().unwrap();
        let remembered = Identity::new(NodeId::from_number(1), 1_800_000_000_000, address);
        let mut back = Identity::new(NodeId::from_number(1), 1_000_000, address);
        let mut refusals = 0;
        while !back.win_addr_conflict(&remembered) {
            back = back.renew().unwrap();
            refusals += 1;
        }
        assert!(refusals < 40, "{refusals}");
    }
}
