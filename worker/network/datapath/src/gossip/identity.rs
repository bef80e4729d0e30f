//! Identity of a node in gossip.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use types::NodeId;

/// First increase of the generation when a node was declared dead by mistake, in milliseconds like
/// the initial generation.
const GENERATION_STEP: u64 = 1000;

/// After this time without a renewal, the step falls back to [`GENERATION_STEP`]. A node whose
/// generation is still too low renews much sooner, because peers reject it at every contact.
const STEP_RESET_AFTER: Duration = Duration::from_secs(10);

/// A step is at most the remaining range of `u64` divided by this number, so that doubling cannot
/// exhaust the range: it lasts for two million renewals in a row.
const STEP_DIVISOR: u64 = 1 << 16;

/// A node in one of its generations.
///
/// An identity that was declared dead stays dead. A node that returns, or was declared dead by
/// mistake, uses a later generation. A *renewal* increases the generation by a *step*.
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    pub node: NodeId,
    /// Later identities of the node have a greater one. The initial value is the Unix time in
    /// milliseconds, so a restarted process is ahead of its predecessor.
    pub generation: u64,
    pub address: SocketAddr,
    /// Time and step of the last renewal. Only known to the node itself.
    last_renewal: Option<(Instant, u64)>,
}

impl Identity {
    #[must_use]
    pub fn new(node: NodeId, generation: u64, address: SocketAddr) -> Self {
        Self { node, generation, address, last_renewal: None }
    }

    /// The next identity. The step doubles while renewals follow each other closely, because
    /// other nodes may remember a generation far in the future after a clock was set back.
    fn renew_at(&self, now: Instant) -> Option<Self> {
        let step = match self.last_renewal {
            Some((at, step)) if now.duration_since(at) < STEP_RESET_AFTER => step * 2,
            Some(_) | None => GENERATION_STEP,
        };
        let step = step.min((u64::MAX - self.generation) / STEP_DIVISOR).max(1);
        let generation = self.generation.checked_add(step)?;
        Some(Self { generation, last_renewal: Some((now, step)), ..*self })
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
        self.renew_at(Instant::now())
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
        let mut set_back = Identity::new(NodeId::from_number(1), 1_000_000, address);
        let mut renewals = 0;
        while !set_back.win_addr_conflict(&remembered) {
            set_back = set_back.renew().unwrap();
            renewals += 1;
        }
        // Doubling steps close a gap of 57 years after about 31 renewals.
        assert!(renewals < 40, "{renewals}");
    }

    #[test]
    fn step_starts_again_after_a_pause() {
        let start = Instant::now();
        let mut identity = Identity::new(NodeId::from_number(1), 0, ([10, 0, 0, 1], 7946).into());
        let generations = [0, 1, 2, 60, 61].map(|second| {
            identity = identity.renew_at(start + Duration::from_secs(second)).unwrap();
            identity.generation
        });
        // The steps are 1000, 2000 and 4000, and after the pause 1000 and 2000 again.
        assert_eq!(generations, [1000, 3000, 7000, 8000, 10_000]);
    }

    #[test]
    fn renewals_without_a_pause_do_not_exhaust_the_generations() {
        let now = Instant::now();
        let mut identity = Identity::new(NodeId::from_number(1), 0, ([10, 0, 0, 1], 7946).into());
        for _ in 0..1_000_000 {
            let next = identity.renew_at(now).unwrap();
            assert!(next.win_addr_conflict(&identity));
            identity = next;
        }
    }
}
