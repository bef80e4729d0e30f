//! Rate limit for invalid join tokens.
//!
//! Guessing a token is impossible, since its secret has 128 random bits. The limit bounds the CPU
//! time and the log messages that attempts cause. It never affects an address without invalid
//! tokens.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use transport::subscriber;
use types::Timestamp;

/// Maximum number of invalid tokens per address and window.
pub(crate) const TRIES_MAX: u32 = 20;
/// Maximum number of invalid tokens of all addresses per window. Beyond it, each address has one
/// attempt.
pub(crate) const TRIES_OVERALL_MAX: u32 = 600;
/// Length of a window.
pub(crate) const WINDOW: Duration = Duration::from_secs(60);
/// Maximum number of remembered addresses, about 40 bytes each.
const ADDRESSES_MAX: usize = 16_384;

/// Invalid tokens of the last minute. The keys come from [`subscriber`], which reduces an IPv6
/// address to its /64 network.
#[derive(Debug, Default)]
pub(crate) struct BadTokens {
    tries: HashMap<IpAddr, Tries>,
    overall: Tries,
}

/// Number of invalid tokens since the start of a window.
#[derive(Clone, Copy, Debug, Default)]
struct Tries {
    since: Timestamp,
    count: u32,
}

impl Tries {
    fn within_window(&self, now: Timestamp) -> u32 {
        if now.since(self.since) < WINDOW { self.count } else { 0 }
    }

    fn note(&mut self, now: Timestamp) {
        let count = self.within_window(now);
        if count == 0 {
            self.since = now;
        }
        self.count = count.saturating_add(1);
    }
}

impl BadTokens {
    /// Whether the address must wait before another token is checked.
    pub(crate) fn must_wait(&self, from: IpAddr, now: Timestamp) -> bool {
        let own_tries =
            self.tries.get(&subscriber(from)).map_or(0, |tries| tries.within_window(now));
        let is_over_overall_limit = self.overall.within_window(now) >= TRIES_OVERALL_MAX;
        own_tries >= TRIES_MAX || is_over_overall_limit && own_tries > 0
    }

    /// Records an invalid token. Returns true if it is worth a log message: it is the first of its
    /// address in this window, and the overall limit is not exceeded.
    pub(crate) fn note(&mut self, from: IpAddr, now: Timestamp) -> bool {
        let from = subscriber(from);
        if self.tries.len() >= ADDRESSES_MAX && !self.tries.contains_key(&from) {
            self.tries.retain(|_, tries| tries.within_window(now) > 0);
            if self.tries.len() >= ADDRESSES_MAX {
                // An attacker with this many addresses gains nothing from the reset.
                self.tries.clear();
            }
        }
        self.overall.note(now);
        let tries = self.tries.entry(from).or_default();
        tries.note(now);
        tries.count == 1 && self.overall.count <= TRIES_OVERALL_MAX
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
        let mut tokens = BadTokens::default();
        for number in 0..TRIES_MAX {
            assert!(!tokens.must_wait(guesser, start));
            assert_eq!(tokens.note(guesser, start), number == 0, "only the first is logged");
        }
        assert!(tokens.must_wait(guesser, start));
        assert!(!tokens.must_wait(other, start));
        let later = start.plus(WINDOW);
        assert!(!tokens.must_wait(guesser, later));
        assert!(tokens.note(guesser, later));
        assert!(!tokens.must_wait(guesser, later), "a new window begins at one");
    }

    #[test]
    fn distributed_guessing_does_not_block_other_addresses() {
        let now = Timestamp::from_secs(1000);
        let mut tokens = BadTokens::default();
        for number in 0..TRIES_OVERALL_MAX {
            let guesser = Ipv4Addr::from(u32::from_be_bytes([11, 0, 0, 0]) + number).into();
            assert!(!tokens.must_wait(guesser, now));
            tokens.note(guesser, now);
        }
        assert!(tokens.must_wait([11, 0, 0, 7].into(), now), "it has used its single attempt");
        assert!(!tokens.must_wait([10, 0, 0, 1].into(), now));
        assert!(!tokens.must_wait([11, 0, 0, 7].into(), now.plus(WINDOW)));
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_network() {
        let now = Timestamp::from_secs(1000);
        let mut tokens = BadTokens::default();
        for number in 0..u128::from(TRIES_MAX) {
            let addr = Ipv6Addr::from_bits((0x2001_0db8_u128 << 96) + number);
            tokens.note(addr.into(), now);
        }
        let must_wait = |text: &str| tokens.must_wait(text.parse().unwrap(), now);
        assert!(must_wait("2001:db8::ffff"));
        assert!(!must_wait("2001:db8:0:1::1"));
        assert!(!must_wait("10.0.0.1"));
        assert!(!must_wait("::ffff:10.0.0.1"));
    }

    #[test]
    fn memory_is_bounded() {
        let mut tokens = BadTokens::default();
        for number in 0..3 * u32::try_from(ADDRESSES_MAX).unwrap() {
            tokens.note(Ipv4Addr::from(number).into(), Timestamp::from_secs(1));
            assert!(tokens.tries.len() <= ADDRESSES_MAX);
        }
    }
}
