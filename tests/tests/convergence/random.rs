//! Random choices that a seed determines.

/// A reproducible random number generator (splitmix64). The field is its state, at first the seed.
pub(crate) struct Random(pub(crate) u64);

impl Random {
    /// A number in `0..sides`.
    pub(crate) fn roll(&mut self, sides: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (mixed ^ (mixed >> 31)) % sides
    }

    /// One of the items, or `None` if there are none. Both cases use up one random number.
    pub(crate) fn pick<T: Copy>(&mut self, items: &[T]) -> Option<T> {
        let index =
            usize::try_from(self.roll(items.len().max(1) as u64)).expect("it is below the length");
        items.get(index).copied()
    }

    pub(crate) fn one_of<T: Copy, const N: usize>(&mut self, items: [T; N]) -> T {
        self.pick(&items).expect("there is at least one")
    }

    /// True with a probability of `1 / sides`.
    pub(crate) fn one_in(&mut self, sides: u64) -> bool {
        self.roll(sides) == 0
    }
}
