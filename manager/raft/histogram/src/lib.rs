//! Replaces `base2histogram`, a dependency of openraft whose tables use 26 MiB of memory in every
//! manager and delay its start.
//!
//! openraft counts its batch sizes in such histograms, and this project never reads them. Buckets
//! are powers of two, so percentiles are accurate to a factor of two.

use std::fmt;
use std::marker::PhantomData;

/// One bucket for zero and one for every bit length.
const BUCKETS: usize = 65;

/// Counts values by their bit length. The type parameter only exists for compatibility.
#[derive(Clone, PartialEq, Eq)]
pub struct Histogram<T = ()> {
    counts: [u64; BUCKETS],
    _marker: PhantomData<T>,
}

/// Percentiles of a histogram: `p50` is the median, and `p0_1` is the value that 0.1 % of the
/// samples are below. Each one is rounded down to the lower limit of its bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PercentileStats {
    /// Number of recorded values.
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

/// Prints one line for each histogram. It draws nothing, but openraft requires this name.
#[derive(Clone, Debug, Default)]
pub struct AsciiChart {
    lines: Vec<(String, PercentileStats)>,
}

impl<T> Histogram<T> {
    #[must_use]
    pub fn new() -> Self {
        Self { counts: [0; BUCKETS], _marker: PhantomData }
    }

    pub fn record(&mut self, value: u64) {
        self.record_n(value, 1);
    }

    /// Records a value several times.
    pub fn record_n(&mut self, value: u64, times: u64) {
        let bits = (u64::BITS - value.leading_zeros()) as usize;
        self.counts[bits] = self.counts[bits].saturating_add(times);
    }

    /// Number of recorded values.
    pub fn total(&self) -> u64 {
        self.counts.iter().fold(0, |sum, count| sum.saturating_add(*count))
    }

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats {
            samples: self.total(),
            p0_1: self.value_at_permille(1),
            p1: self.value_at_permille(10),
            p5: self.value_at_permille(50),
            p10: self.value_at_permille(100),
            p50: self.value_at_permille(500),
            p90: self.value_at_permille(900),
            p99: self.value_at_permille(990),
            p99_9: self.value_at_permille(999),
        }
    }

    /// The lower limit of the bucket that contains this permille, or 0 in an empty histogram.
    fn value_at_permille(&self, permille: u64) -> u64 {
        let rank = (u128::from(self.total()) * u128::from(permille)).div_ceil(1000);
        let mut cumulative_count = 0_u128;
        for (bits, count) in self.counts.iter().enumerate() {
            cumulative_count += u128::from(*count);
            if cumulative_count >= rank {
                return if bits == 0 { 0 } else { 1 << (bits - 1) };
            }
        }
        0
    }
}

impl<T> Default for Histogram<T> {
    fn default() -> Self {
        Self::new()
    }
}

impl<T> fmt::Debug for Histogram<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.percentile_stats())
    }
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { samples, p50, p90, p99, .. } = self;
        write!(f, "[samples: {samples}, P50: {p50}, P90: {p90}, P99: {p99}]")
    }
}

impl AsciiChart {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    #[must_use]
    pub fn add<T>(mut self, name: impl Into<String>, histogram: Histogram<T>) -> Self {
        self.lines.push((name.into(), histogram.percentile_stats()));
        self
    }
}

impl fmt::Display for AsciiChart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (name, stats) in &self.lines {
            writeln!(f, "{name}: {stats}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_known_within_a_factor_of_two() {
        let mut histogram = Histogram::<()>::new();
        assert_eq!(histogram.percentile_stats(), PercentileStats::default());
        for value in 0..1000 {
            histogram.record(value);
        }
        let stats = histogram.percentile_stats();
        assert_eq!(stats.samples, 1000);
        assert_eq!((stats.p0_1, stats.p50, stats.p99), (0, 256, 512));
        histogram.record_n(u64::MAX, 1_000_000);
        assert_eq!(histogram.percentile_stats().p50, 1 << 63);
    }
}
