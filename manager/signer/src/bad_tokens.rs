//! Rate limit for invalid join tokens.
//!
//! Guessing a token is impossible, since its secret has 128 random bits. The limit bounds the CPU
//! time and the log messages that attempts cause. It never affects an address without invalid
//! tokens.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use transport::subscriber as rate_limit_key;
use types::Timestamp;

/// Maximum number of invalid tokens per address and window.
pub(crate) const PER_ADDRESS_MAX: u32 = 20;
/// Maximum number of invalid tokens of all addresses per window. Beyond it, each may send only one.
pub(crate) const OVERALL_MAX: u32 = 600;
/// Length of a window.
pub(crate) const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of remembered addresses, about 40 bytes each.
const ADDRESSES_MAX: usize = 16_384;

/// Counts the invalid tokens in fixed windows. All IPv6 addresses of a /64 network count as one.
#[derive(Debug, Default)]
pub(crate) struct InvalidTokens {
    by_address: HashMap<IpAddr, Counter>,
    overall: Counter,
}

/// Number of invalid tokens since the start of a window.
#[derive(Clone, Copy, Debug, Default)]
struct Counter {
    since: Timestamp,
    count: u32,
}

impl Counter {
    fn count_at(&self, now: Timestamp) -> u32 {
        if now.since(self.since) < WINDOW && !self.since.is_ahead_of(now) { self.count } else { 0 }
    }

    fn record(&mut self, now: Timestamp) {
        let count = self.count_at(now);
        if count == 0 {
            self.since = now;
        }
        self.count = count.saturating_add(1);
    }
}

impl InvalidTokens {
    /// Whether the address must wait before another token is checked.
    pub(crate) fn must_wait(&self, from: IpAddr, now: Timestamp) -> bool {
        let counter = self.by_address.get(&rate_limit_key(from));
        let own_count = counter.map_or(0, |own| own.count_at(now));
        let is_over_overall_limit = self.overall.count_at(now) >= OVERALL_MAX;
        own_count >= PER_ADDRESS_MAX || (is_over_overall_limit && own_count > 0)
    }

    /// Records an invalid token. Returns true if it is worth a log message: it is the first of its
    /// address in this window, and the overall limit is not exceeded.
    pub(crate) fn record(&mut self, from: IpAddr, now: Timestamp) -> bool {
        let key = rate_limit_key(from);
        if self.by_address.len() >= ADDRESSES_MAX && !self.by_address.contains_key(&key) {
            self.by_address.retain(|_, counter| counter.count_at(now) > 0);
            if self.by_address.len() >= ADDRESSES_MAX {
                // An attacker gains nothing from this: each new address has an attempt anyway.
                self.by_address.clear();
            }
        }
        self.overall.record(now);
        let counter = self.by_address.entry(key).or_default();
        counter.record(now);
        counter.count == 1 && self.overall.count <= OVERALL_MAX
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use super::*;

    #[test]
    fn limit_applies_per_address_and_window() {
        let guesser = IpAddr::from([10, 0, 0, 1]);
        let other = IpAddr::from([10, 0, 0, 2]);
        let start = Timestamp::from_secs(1000);
        let mut tokens = InvalidTokens::default();
        for number in 0..PER_ADDRESS_MAX {
            assert!(!tokens.must_wait(guesser, start));
            assert_eq!(tokens.record(guesser, start), number == 0, "only the first is logged");
        }
        assert!(tokens.must_wait(guesser, start));
        assert!(!tokens.must_wait(other, start));
        let later = start.plus(WINDOW);
        assert!(!tokens.must_wait(guesser, later));
        assert!(tokens.record(guesser, later));
        assert!(!tokens.must_wait(guesser, later), "a new window begins at one");
    }

    #[test]
    fn distributed_guessing_does_not_block_other_addresses() {
        let now = Timestamp::from_secs(1000);
        let mut tokens = InvalidTokens::default();
        for number in 0..OVERALL_MAX {
            let guesser = Ipv4Addr::from_bits(Ipv4Addr::new(11, 0, 0, 0).to_bits() + number).into();
            assert!(!tokens.must_wait(guesser, now));
            tokens.record(guesser, now);
        }
        assert!(tokens.must_wait([11, 0, 0, 7].into(), now), "it has used its single attempt");
        assert!(!tokens.must_wait([10, 0, 0, 1].into(), now));
        assert!(!tokens.must_wait([11, 0, 0, 7].into(), now.plus(WINDOW)));
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_network() {
        let now = Timestamp::from_secs(1000);
        let mut tokens = InvalidTokens::default();
        for host in 0..u16::try_from(PER_ADDRESS_MAX).unwrap() {
            tokens.record(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, host).into(), now);
        }
        let must_wait = |text: &str| tokens.must_wait(text.parse().unwrap(), now);
        assert!(must_wait("2001:db8::ffff"));
        assert!(!must_wait("2001:db8:0:1::1"));
        assert!(!must_wait("10.0.0.1"));
        assert!(!must_wait("::ffff:10.0.0.1"), "a mapped address counts as IPv4");
    }

    #[test]
    fn memory_is_bounded() {
        let mut tokens = InvalidTokens::default();
        for number in 0..3 * u32::try_from(ADDRESSES_MAX).unwrap() {
            tokens.record(Ipv4Addr::from(number).into(), Timestamp::from_secs(1));
            assert!(tokens.by_address.len() <= ADDRESSES_MAX);
        }
    }
}
