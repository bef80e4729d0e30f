//! Clock and random source of a component: those of the machine, or simulated ones.

use std::sync::Arc;

use parking_lot::Mutex;

use crate::Timestamp;
use crate::id::{OsRandom, RandomSource};

/// Clones share the clock and the sequence of random bytes.
#[derive(Clone, derive_more::Debug)]
#[debug("System {{ now: {:?} }}", self.now())]
pub struct System {
    clock: Arc<dyn Fn() -> Timestamp + Send + Sync>,
    random: SharedRandom,
}

impl System {
    /// The clock and the random source of this machine.
    #[must_use]
    pub fn host() -> Self {
        Self::new(Timestamp::now, OsRandom)
    }

    /// For simulations. Keys are made from `random` too, so a predictable one is only for tests.
    #[must_use]
    pub fn new(
        clock: impl Fn() -> Timestamp + Send + Sync + 'static,
        random: impl RandomSource + Send + 'static,
    ) -> Self {
        Self { clock: Arc::new(clock), random: SharedRandom(Arc::new(Mutex::new(random))) }
    }

    pub fn now(&self) -> Timestamp {
        (self.clock)()
    }

    pub fn random(&self) -> SharedRandom {
        self.random.clone()
    }

    /// A random number, for example to vary a delay.
    pub fn random_u32(&self) -> u32 {
        let bytes = self.random().bytes();
        u32::from_be_bytes(*bytes.first_chunk::<4>().expect("16 bytes contain 4"))
    }
}

/// A random source whose clones draw from the same sequence.
#[derive(Clone)]
pub struct SharedRandom(Arc<Mutex<dyn RandomSource + Send>>);

impl RandomSource for SharedRandom {
    fn bytes(&mut self) -> [u8; 16] {
        self.0.lock().bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    struct Counter(u128);

    impl RandomSource for Counter {
        fn bytes(&mut self) -> [u8; 16] {
            self.0 += 1;
            self.0.to_be_bytes()
        }
    }

    #[test]
    fn clones_share_the_random_source() {
        let system = System::new(|| Timestamp::from_secs(7), Counter(0));
        let clone = system.clone();
        assert_eq!(clone.now(), Timestamp::from_secs(7));
        let ids = [system, clone].map(|system| NodeId::generate(&mut system.random()));
        assert_eq!(ids, [1, 2].map(NodeId::from_number));
    }
}
