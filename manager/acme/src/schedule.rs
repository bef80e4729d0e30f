//! When certificates are ordered and renewed. A returned time of zero means "at once".
//!
//! A failed order is repeated after 1, 5, 15 and 60 minutes, then every 6 hours, and after a week
//! daily. This respects the rate limits of Let's Encrypt: five failures of a name in an hour, and
//! 1,152 in a row, of which one is forgiven each day.

use std::ops::Range;
use std::time::Duration;

use types::certificate::{Failures, Issued};
use types::{Certificate, Timestamp};

const HOUR: Duration = Duration::from_hours(1);
const DAY: Duration = Duration::from_hours(24);
const FAILURES_PER_HOUR_MAX: usize = 4;
/// Number of failures after which new DNS addresses no longer bring the next attempt forward,
/// because the addresses of a CDN change all the time.
const EARLY_RETRIES_FAILURES_MAX: u32 = 50;
/// Limits of the time between two requests for a renewal window, whatever the authority wants.
pub(crate) const WINDOW_INTERVAL_MIN: Duration = HOUR;
const WINDOW_INTERVAL_MAX: Duration = DAY;
const WINDOW_INTERVAL_DEFAULT: Duration = Duration::from_hours(6);

/// The time of the next order at the authority with this directory URL: the later of the renewal
/// and the retry after a failure.
#[must_use]
pub fn order_at(certificate: &Certificate, directory: &str) -> Timestamp {
    let issued = certificate.issued.as_ref().filter(|issued| issued.directory == directory);
    let retry_at = (certificate.directory == directory).then_some(certificate.failures.next_at);
    issued.map(|issued| issued.renew_at).max(retry_at).unwrap_or_default()
}

/// The time from which the host needs an order or a new renewal window. That is always so until
/// both the certificate and the last attempt are from this authority, so that the host's DNS
/// addresses are watched between failed orders.
pub(crate) fn due_at(certificate: &Certificate, directory: &str) -> Timestamp {
    let issued = certificate
        .issued
        .as_ref()
        .filter(|issued| issued.directory == directory && certificate.directory == directory);
    issued.map(|issued| issued.renew_at.min(issued.ask_at)).unwrap_or_default()
}

/// The certificate without the delays that a clock has set which was ahead of `now`. `None` if it
/// has no such delay.
pub(crate) fn redated(stored: &Certificate, now: Timestamp) -> Option<Certificate> {
    let is_asked_late = |issued: &Issued| issued.ask_at.is_ahead_of(now.plus(WINDOW_INTERVAL_MAX));
    let has_later_failure = stored.failures.recent.iter().any(|time| time.is_ahead_of(now));
    if !has_later_failure && !stored.issued.as_ref().is_some_and(is_asked_late) {
        return None;
    }
    let mut certificate = stored.clone();
    if has_later_failure {
        certificate.failures = Failures::default();
    }
    if let Some(issued) = certificate.issued.as_mut().filter(|issued| is_asked_late(issued)) {
        // The validity comes from the clock of the authority.
        let renew_at = default_renewal(issued.not_before..issued.not_after, now);
        issued.renew_at = issued.renew_at.min(renew_at);
        issued.ask_at = now;
    }
    Some(certificate)
}

/// Counts a failed order, and sets the time of the next attempt.
pub(crate) fn record_failure(
    certificate: &mut Certificate,
    error: String,
    retry_after: Option<Timestamp>,
    now: Timestamp,
) {
    let long_delay = long_delay(certificate.issued.as_ref());
    let failures = &mut certificate.failures;
    if failures.count == 0 {
        failures.first_at = now;
    }
    failures.count += 1;
    failures.recent.push(now);
    failures.recent.drain(..failures.recent.len().saturating_sub(FAILURES_PER_HOUR_MAX));
    let delay = match failures.count {
        1 => Duration::from_mins(1),
        2 => Duration::from_mins(5),
        3 => Duration::from_mins(15),
        4 => long_delay.min(HOUR),
        _ if now.since(failures.first_at) < 7 * DAY => long_delay,
        _ => DAY,
    };
    failures.error = error;
    failures.retry_after = retry_after.unwrap_or_default();
    failures.next_at = now.plus(delay).max(earliest(failures));
}

/// The delay after many failures: 1/48 of the lifetime, within limits, because a private authority
/// can issue certificates for a day, which must not expire between two attempts.
fn long_delay(issued: Option<&Issued>) -> Duration {
    const MIN: Duration = Duration::from_mins(15);
    const MAX: Duration = Duration::from_hours(6);
    issued.map_or(MAX, |issued| (issued.not_after.since(issued.not_before) / 48).clamp(MIN, MAX))
}

/// The earliest time for the next attempt that respects the hourly limit and `Retry-After`.
#[must_use]
pub fn earliest(failures: &Failures) -> Timestamp {
    // At the limit, the next attempt waits until the oldest of these failures is an hour old.
    let oldest = failures.recent.iter().rev().nth(FAILURES_PER_HOUR_MAX - 1);
    oldest.map_or(failures.retry_after, |time| time.plus(HOUR).max(failures.retry_after))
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
    let after_two_thirds = validity.start.plus(2 * third);
    let pause_min = third.min(2 * DAY);
    after_two_thirds.max(now.plus(pause_min))
}

/// Sets the renewal to a time in the window that the authority suggests (RFC 9773), unless the
/// certificate could expire before it. The authority wants the next request at `retry_after`.
pub(crate) fn record_window(
    issued: &mut Issued,
    window: Option<Range<Timestamp>>,
    retry_after: Option<Timestamp>,
    random: u32,
    now: Timestamp,
) {
    if let Some(window) =
        window.filter(|window| !window.is_empty() && window.end <= issued.not_after)
    {
        // A random time in the window spreads the renewals of all clients.
        let permille = random % 1000;
        issued.renew_at = window.start.plus(window.end.since(window.start) / 1000 * permille);
    }
    issued.ask_at = match retry_after {
        Some(time) => time.clamp(now.plus(WINDOW_INTERVAL_MIN), now.plus(WINDOW_INTERVAL_MAX)),
        None => now.plus(WINDOW_INTERVAL_DEFAULT),
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    fn valid_for_a_day(start: Timestamp) -> Certificate {
        Certificate {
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
        }
    }

    #[test]
    fn delays_of_a_clock_that_was_ahead_do_not_outlast_the_certificate() {
        let now = Timestamp::default().plus(DAY);
        let wrong = now.plus(400 * DAY);
        let mut certificate = valid_for_a_day(now);
        let issued = certificate.issued.as_mut().unwrap();
        issued.renew_at = default_renewal(issued.not_before..issued.not_after, wrong);
        record_window(issued, None, None, 0, wrong);
        record_failure(&mut certificate, String::new(), None, wrong);
        assert!(redated(&certificate, wrong).is_none());
        let repaired = redated(&certificate, now).unwrap();
        assert_eq!(order_at(&repaired, ""), now.plus(16 * HOUR));
        assert!(redated(&repaired, now).is_none());
    }

    #[test]
    fn short_certificates_get_many_attempts_before_they_expire() {
        let start = Timestamp::default().plus(DAY);
        let mut certificate = valid_for_a_day(start);
        let mut now = start;
        // The delays are 1, 5 and 15 minutes, and then 30, which is 1/48 of the day.
        for _ in 0..10 {
            record_failure(&mut certificate, String::new(), None, now);
            now = certificate.failures.next_at;
        }
        assert!(now.since(start) < 5 * HOUR, "{now}");
    }
}
