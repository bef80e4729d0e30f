//! Building blocks of rate and connection limits: a token bucket, and the grouping of IP addresses
//! that count as one caller.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use tokio::time::Instant;

/// Prefix length of the IPv6 network that a single subscriber commonly controls.
const IPV6_PREFIX: u32 = 64;

/// The key under which limits count an address: the IPv4 address itself, or the /64 network of an
/// IPv6 address, because one subscriber of an internet provider controls all of it.
pub fn subscriber(addr: IpAddr) -> IpAddr {
    match addr.to_canonical() {
        IpAddr::V4(addr) => addr.into(),
        IpAddr::V6(addr) => {
            let mask = u128::MAX << (Ipv6Addr::BITS - IPV6_PREFIX);
            Ipv6Addr::from_bits(addr.to_bits() & mask).into()
        }
    }
}

/// Token bucket rate limiter.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Bucket {
    /// Maximum number of tokens.
    burst: f64,
    /// Tokens added per second.
    per_second: f64,
    /// Available tokens at the time `refilled_at`.
    tokens: f64,
    refilled_at: Instant,
}

impl Bucket {
    /// Creates a full bucket.
    pub(crate) fn new(burst: u32, per_second: u32, now: Instant) -> Self {
        Self {
            burst: burst.into(),
            per_second: per_second.into(),
            tokens: burst.into(),
            refilled_at: now,
        }
    }

    /// Takes a token if one is available.
    pub(crate) fn take(&mut self, now: Instant) -> bool {
        self.refill(now);
        let has_token = self.tokens >= 1.0;
        if has_token {
            self.tokens -= 1.0;
        }
        has_token
    }

    pub(crate) fn time_until_token(&mut self, now: Instant) -> Duration {
        self.refill(now);
        Duration::from_secs_f64((1.0 - self.tokens).max(0.0) / self.per_second)
    }

    /// True if the bucket is full, because it was not used recently.
    pub(crate) fn is_full(&mut self, now: Instant) -> bool {
        self.refill(now);
        self.tokens >= self.burst
    }

    fn refill(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.refilled_at);
        self.tokens = (self.tokens + passed.as_secs_f64() * self.per_second).min(self.burst);
        self.refilled_at = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_addresses_are_grouped_by_network() {
        for (addr, expected) in [
            ("10.0.0.1", "10.0.0.1"),
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("2001:db8:1:2:3:4:5:6", "2001:db8:1:2::"),
        ] {
            let expected: IpAddr = expected.parse().unwrap();
            assert_eq!(subscriber(addr.parse().unwrap()), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn bucket_allows_burst_then_steady_rate() {
        let start = Instant::now();
        let burst = 3;
        let per_second = 10;
        let mut bucket = Bucket::new(burst, per_second, start);
        for _ in 0..burst {
            assert!(bucket.take(start));
        }
        assert!(!bucket.take(start));
        assert_eq!(bucket.time_until_token(start), Duration::from_millis(100));
        let later = start + Duration::from_millis(101);
        assert!(!bucket.is_full(later));
        assert!(bucket.take(later));
        assert!(!bucket.take(later));
        assert!(bucket.is_full(later + Duration::from_secs(1)));
    }
}
