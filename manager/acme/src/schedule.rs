//! When certificates are ordered. The limits are below those of Let's Encrypt: five failures of a
//! name in an hour, and 1,152 in a row, of which one is forgiven each day. An authority is
//! identified by the URL of its `directory`, and the time zero means "at once".

use std::ops::Range;
use std::time::Duration;

use types::certificate::{Failures, Issued};
use types::{Certificate, Timestamp};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const FAILURES_PER_HOUR: usize = 4;
/// Number of failures after which new DNS addresses no longer bring the next attempt forward,
/// because the addresses of a CDN change all the time.
const EARLY_RETRIES_FAILURES_MAX: u32 = 50;

/// The time of the next order at this authority.
#[must_use]
pub fn order_at(certificate: &Certificate, directory: &str) -> Timestamp {
    let issued = certificate.issued.as_ref().filter(|issued| issued.directory == directory);
    let retry_at = (certificate.directory == directory).then_some(certificate.failures.next_at);
    issued.map(|issued| issued.renew_at).max(retry_at).unwrap_or_default()
}

/// The time from which the host needs work. Without a certificate from this authority it always
/// does, so that its DNS addresses are watched between failed orders.
pub(crate) fn due_at(certificate: &Certificate, directory: &str) -> Timestamp {
    let issued = certificate
        .issued
        .as_ref()
        .filter(|issued| issued.directory == directory && certificate.directory == directory);
    issued.map(|issued| issued.renew_at.min(issued.ask_at)).unwrap_or_default()
}

/// Counts a failed order, and sets the time of the next attempt.
pub(crate) fn record_failure(
    certificate: &mut Certificate,
    error: String,
    retry_after: Timestamp,
    now: Timestamp,
) {
    // The delay is 1/48 of the lifetime, within limits, because a private authority can issue
    // certificates for a day, which must not expire between two attempts.
    let lifetime =
        certificate.issued.as_ref().map(|issued| issued.not_after.since(issued.not_before));
    let long_delay = lifetime.map_or(6 * HOUR, |time| (time / 48).clamp(HOUR / 4, 6 * HOUR));
    let failures = &mut certificate.failures;
    if failures.count == 0 {
        failures.first_at = now;
    }
    failures.count += 1;
    failures.recent.push(now);
    failures.recent.drain(..failures.recent.len().saturating_sub(FAILURES_PER_HOUR));
    let delay = match failures.count {
        1 => Duration::from_mins(1),
        2 => Duration::from_mins(5),
        3 => Duration::from_mins(15),
        4 => long_delay.min(HOUR),
        _ if now.since(failures.first_at) < 7 * DAY => long_delay,
        _ => DAY,
    };
    failures.error = error;
    failures.retry_after = retry_after;
    failures.next_at = now.plus(delay).max(earliest(failures));
}

/// The earliest time for the next attempt that respects the hourly limit and `Retry-After`.
#[must_use]
pub fn earliest(failures: &Failures) -> Timestamp {
    let oldest = failures.recent.iter().rev().nth(FAILURES_PER_HOUR - 1);
    oldest.map(|at| at.plus(HOUR)).unwrap_or_default().max(failures.retry_after)
}

/// Brings the next attempt forward, because new DNS addresses may have solved the problem.
pub(crate) fn record_new_addresses(failures: &mut Failures) {
    if failures.count < EARLY_RETRIES_FAILURES_MAX {
        failures.next_at = earliest(failures);
    }
}

/// The time of renewal without a window from the authority: after two thirds of the lifetime. It is
/// never immediate, so that a wrong clock does not cause one order after the other.
pub(crate) fn default_renewal(validity: Range<Timestamp>, now: Timestamp) -> Timestamp {
    let third = validity.end.since(validity.start) / 3;
    validity.start.plus(2 * third).max(now.plus(third.min(2 * DAY)))
}

/// Sets the renewal to a time in the window that the authority suggests (RFC 9773), if there is
/// one. `ask_at` is the time at which the authority wants the next request for a window.
pub(crate) fn record_window(
    issued: &mut Issued,
    window: Option<Range<Timestamp>>,
    ask_at: Timestamp,
    random: u32,
    now: Timestamp,
) {
    if let Some(window) =
        window.filter(|window| !window.is_empty() && window.end <= issued.not_after)
    {
        // A random time in the window spreads the renewals of all clients.
        issued.renew_at =
            window.start.plus(window.end.since(window.start) / 1000 * (random % 1000));
    }
    issued.ask_at = if ask_at.is_set() {
        ask_at.clamp(now.plus(HOUR), now.plus(DAY))
    } else {
        now.plus(6 * HOUR)
    };
}

#[cfg(test)]
mod tests {
    use types::certificate::Issued;

    use super::*;

    #[test]
    fn short_certificates_get_many_attempts_before_they_expire() {
        let start = Timestamp::default().plus(DAY);
        let mut certificate = Certificate {
            id: types::CertificateId::from_number(1),
            meta: types::Meta::default(),
            host: "a.test".into(),
            directory: String::new(),
            addresses: [].into(),
            issued: Some(Issued {
                pem: types::SecretBytes::default(),
                not_before: start,
                not_after: start.plus(DAY),
                renew_at: start,
                ask_at: start,
                directory: String::new(),
            }),
            order: None,
            failures: Failures::default(),
        };
        let mut now = start;
        for _ in 0..10 {
            record_failure(&mut certificate, String::new(), Timestamp::default(), now);
            now = certificate.failures.next_at;
        }
        assert!(now.since(start) < 5 * HOUR, "{now}");
    }
}
