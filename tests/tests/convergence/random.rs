//! Random choices that a seed determines.

use types::id::RandomSource;

/// A reproducible random number generator (splitmix64).
pub(crate) struct Random {
    state: u64,
}

impl Random {
    pub(crate) fn new(seed: u64) -> Self {
        Self { state: seed }
    }

    /// A number in `0..sides`.
    pub(crate) fn roll(&mut self, sides: u64) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % sides
    }

    /// One of the items, if there are any. It always rolls, so later choices do not depend on that.
    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        let sides = items.len().max(1) as u64;
        items.get(usize::try_from(self.roll(sides)).expect("it is below the length")).copied()
    }

    /// Like [`Self::pick`], for an array that is not empty.
    pub(crate) fn one_of<T: Copy, const N: usize>(&mut self, items: [T; N]) -> T {
        self.pick(&items).expect("there is at least one")
    }

    /// True with a probability of `1 / sides`.
    pub(crate) fn one_in(&mut self, sides: u64) -> bool {
        self.roll(sides) == 0
    }
}

impl RandomSource for Random {
    fn bytes(&mut self) -> [u8; 16] {
        std::array::from_fn(|_| u8::try_from(self.roll(256)).expect("it is below 256"))
    }
}
