//! Identity of a node in gossip: its ID, its address and a number, its *generation*.
//!
//! An identity that was declared dead stays dead. A node that was declared dead by mistake rejoins
//! with a *renewal*, which increases its generation by a *step*: 1000, then 2000, 4000 and so on.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use types::NodeId;

/// The step of a first renewal, in milliseconds like the initial generation.
const FIRST_STEP: u64 = 1000;

/// After this time without a renewal, the step falls back to [`FIRST_STEP`]. A node whose
/// generation is still too low renews much sooner, because peers reject it at every contact.
const STEP_RESET_AFTER: Duration = Duration::from_secs(10);

/// A step is at most the remaining range of `u64` divided by this number, so that doubling cannot
/// exhaust the range: it lasts for two million renewals in a row.
const STEP_DIVISOR: u64 = 1 << 16;

/// A node in one of its generations.
#[derive(Clone, Copy, Debug)]
pub struct Identity {
    pub node: NodeId,
    /// Later identities of the node have a greater one. The initial value is the Unix time in
    /// milliseconds, so a restarted process is ahead of its predecessor.
    pub generation: u64,
    pub address: SocketAddr,
    /// Only known to the node itself, so it does not count when identities are compared.
    last_renewal: Option<Renewal>,
}

#[derive(Clone, Copy, Debug)]
struct Renewal {
    at: Instant,
    step: u64,
}

impl Identity {
    #[must_use]
    pub fn new(node: NodeId, generation: u64, address: SocketAddr) -> Self {
        Self { node, generation, address, last_renewal: None }
    }

    /// The next identity. The step doubles while renewals follow each other closely, because
    /// other nodes may remember a generation far in the future after a clock was set back. `None`
    /// if the generations are exhausted.
    fn renew_at(&self, now: Instant) -> Option<Self> {
        let wanted_step = match self.last_renewal {
            Some(last) if now.duration_since(last.at) < STEP_RESET_AFTER => last.step * 2,
            Some(_) | None => FIRST_STEP,
        };
        let step_max = (u64::MAX - self.generation) / STEP_DIVISOR;
        let step = wanted_step.min(step_max).max(1);
        let generation = self.generation.checked_add(step)?;
        Some(Self { generation, last_renewal: Some(Renewal { at: now, step }), ..*self })
    }
}

impl PartialEq for Identity {
    fn eq(&self, other: &Self) -> bool {
        (self.node, self.generation, self.address) == (other.node, other.generation, other.address)
    }
}

impl Eq for Identity {}

impl foca::Identity for Identity {
    // foca keeps one member for each `Addr`. Using the ID lets a node change its address.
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

    fn identity_at(generation: u64) -> Identity {
        Identity::new(NodeId::from_number(1), generation, ([10, 0, 0, 1], 7946).into())
    }

    #[test]
    fn node_rejoins_after_its_clock_was_set_back() {
        let remembered = identity_at(1_800_000_000_000);
        let mut set_back = identity_at(1_000_000);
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
        let mut identity = identity_at(0);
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
        let mut identity = identity_at(0);
        for _ in 0..1_000_000 {
            let next = identity.renew_at(now).unwrap();
            assert!(next.win_addr_conflict(&identity));
            identity = next;
        }
    }
}
