//! Pauses and further attempts after errors.
//!
//! [`ServerSelection`] chooses the server for each attempt of an operation. Each mirror is tried
//! once, then the registry until its attempts are used up or its error is permanent. A mirror that
//! has failed recently moves behind the first attempt at the registry. With the mirrors A and B, of
//! which A was unreachable a moment ago:
//!
//! ```text
//! B, registry, A, delay, registry, longer delay, registry, ...
//! ```
//!
//! [`Pauses`] are shared by all operations: after a `Retry-After` header, further requests wait for
//! that server, or fail if the pause is too long for them.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use std::time::Duration;

use failure::Backoff;
use http::header::{DATE, HeaderMap, RETRY_AFTER};
use http::{HeaderName, StatusCode};
use parking_lot::Mutex;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;
use tokio::time::{Instant, sleep};

use super::failure::{Failure, Kind};
use super::hosts::Host;
use super::transport::Transport;
use super::url::Origin;
use crate::Error;

/// Maximum delay between two attempts.
const DELAY_MAX: Duration = Duration::from_secs(30);
/// Maximum length of a pause: a longer `Retry-After` is shortened.
const RETRY_AFTER_MAX: Duration = Duration::from_mins(5);
/// For this time, a failed mirror only follows the registry, and causes no further warning.
const MIRROR_PAUSE: Duration = Duration::from_mins(1);
/// Replaces [`MIRROR_PAUSE`] for a mirror that has sent wrong content.
const WRONG_MIRROR_PAUSE: Duration = Duration::from_mins(10);

/// The end and the reason of a pause for each key: a server that receives no requests until then, a
/// failed mirror that is tried last, or a warning that is not logged again.
pub(crate) struct Pauses<K>(Mutex<HashMap<K, (Instant, String)>>);

impl<K> Default for Pauses<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Clone + Eq + Hash> Pauses<K> {
    /// Starts a pause, or extends a running one. Returns whether none was running.
    pub(crate) fn start(&self, key: &K, duration: Duration) -> bool {
        let now = Instant::now();
        let mut pauses = self.0.lock();
        pauses.retain(|_, (until, _)| *until > now);
        let is_new = !pauses.contains_key(key);
        let (until, _) = pauses.entry(key.clone()).or_insert((now, String::new()));
        *until = (*until).max(now + duration);
        is_new
    }

    /// Replaces the reason of a pause, which is empty at first.
    pub(crate) fn explain(&self, key: &K, reason: &str) {
        if let Some((_, pause_reason)) = self.0.lock().get_mut(key) {
            reason.clone_into(pause_reason);
        }
    }

    /// The remaining time and the reason of a pause, if one is running.
    pub(crate) fn remaining(&self, key: &K) -> Option<(Duration, String)> {
        let pauses = self.0.lock();
        let (until, reason) = pauses.get(key)?;
        let remaining = until.saturating_duration_since(Instant::now());
        (!remaining.is_zero()).then(|| (remaining, reason.clone()))
    }
}

impl Pauses<Origin> {
    /// Waits for the end of the pause of a server. Fails at once if that takes longer than `limit`.
    pub(crate) async fn wait(&self, server: &Origin, limit: Duration) -> Result<(), Failure> {
        while let Some((remaining, reason)) = self.remaining(server) {
            if remaining > limit {
                let seconds_rounded_up = remaining.as_secs() + 1;
                return Err(Failure {
                    text: format!("{reason} (next request in {seconds_rounded_up} s)"),
                    kind: Kind::RateLimited,
                });
            }
            sleep(remaining).await;
        }
        Ok(())
    }
}

/// The pause in `Retry-After`. A date is compared with the `Date` header, not with the local clock.
pub(crate) fn retry_after(status: StatusCode, headers: &HeaderMap) -> Option<Duration> {
    if !matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        return None;
    }
    let header = |name: HeaderName| headers.get(name)?.to_str().ok();
    let value = header(RETRY_AFTER)?.trim();
    let pause = match value.parse() {
        Ok(seconds) => Duration::from_secs(seconds),
        Err(_) => {
            let parse = |date: &str| OffsetDateTime::parse(date.trim(), &Rfc2822).ok();
            let difference = parse(value)? - parse(header(DATE)?)?;
            // A date in the past means no pause.
            difference.try_into().unwrap_or(Duration::ZERO)
        }
    };
    Some(pause.min(RETRY_AFTER_MAX))
}

/// Selects the server for each attempt: each mirror once, then the registry several times.
pub(crate) struct ServerSelection {
    transport: Arc<Transport>,
    /// The servers to try once before the registry. Those at its own address are not mirrors.
    queued: std::vec::IntoIter<Host>,
    /// The server from `queued` that is in use, or `None` while the registry is.
    current: Option<Host>,
    /// Mirrors that failed recently. They are only tried if the registry fails.
    deferred_mirrors: Vec<Host>,
    registry: Host,
    /// The error of the registry while the deferred mirrors are tried.
    registry_error: Option<Error>,
    /// The failures of mirrors, which are appended to the final error.
    mirror_errors: Vec<String>,
    /// Whether the current server has sent something.
    has_made_progress: bool,
    /// Failed attempts at the registry since the last progress.
    failed_attempts: u32,
    attempts_max: u32,
    backoff: Backoff,
    /// Total time that the registry made the requests wait.
    total_pause: Duration,
}

impl ServerSelection {
    pub(crate) fn new(
        transport: Arc<Transport>,
        mirrors: Vec<Host>,
        registry: Host,
        attempts_max: u32,
        first_delay: Duration,
    ) -> Self {
        let is_paused = |host: &Host| {
            host.is_mirror
                && (transport.failed_mirrors.remaining(&host.id()).is_some()
                    || transport.pauses.remaining(&host.url.origin).is_some())
        };
        let (deferred_mirrors, ready): (Vec<_>, Vec<_>) = mirrors.into_iter().partition(is_paused);
        let mut queued = ready.into_iter();
        Self {
            transport,
            current: queued.next(),
            queued,
            deferred_mirrors,
            registry,
            registry_error: None,
            mirror_errors: Vec::new(),
            has_made_progress: false,
            failed_attempts: 0,
            attempts_max,
            backoff: Backoff::new(first_delay, DELAY_MAX),
            total_pause: Duration::ZERO,
        }
    }

    /// The server to use now.
    pub(crate) fn host(&self) -> &Host {
        self.current.as_ref().unwrap_or(&self.registry)
    }

    /// Selects the server for the next attempt, and waits if it is the registry again. Returns the
    /// final error if no attempt is left.
    pub(crate) async fn retry_or_fail(&mut self, error: Error) -> Result<(), Error> {
        if let Some(host) = self.current.take() {
            if host.is_mirror {
                self.on_mirror_failure(&host, &error);
            }
        } else {
            // The registry has failed, so the deferred mirrors get their attempt.
            self.failed_attempts += 1;
            self.queued = std::mem::take(&mut self.deferred_mirrors).into_iter();
            self.registry_error = Some(error);
        }
        self.has_made_progress = false;
        self.current = self.queued.next();
        if self.current.is_some() {
            return Ok(());
        }
        match self.registry_error.take() {
            Some(registry_error) => self.wait_for_retry(registry_error).await,
            // Only mirrors have been tried so far, so the registry follows without a delay.
            None => Ok(()),
        }
    }

    /// Waits before the next attempt at the registry, or returns `error` if there is none.
    async fn wait_for_retry(&mut self, error: Error) -> Result<(), Error> {
        let origin = &self.registry.url.origin;
        if let Some((pause, pause_reason)) = self.transport.pauses.remaining(origin) {
            // The next request waits for the pause in `Transport::send`.
            self.total_pause += pause;
            // Other operations that hit this pause then report the registry's own explanation. An
            // error of `Pauses::wait` starts with the old reason, and must not extend it.
            if let Error::Status { reason, .. } = &error
                && !reason.starts_with(&pause_reason)
            {
                self.transport.pauses.explain(origin, reason);
            }
        }
        let is_too_long = self.total_pause > self.registry.rules.pause_max;
        let is_exhausted = self.failed_attempts >= self.attempts_max || is_too_long;
        if !error.is_temporary() || is_exhausted {
            return Err(error.with_mirrors(&self.mirror_errors));
        }
        let delay = self.backoff.next_delay(failure::random());
        tracing::debug!(%error, ?delay, "request failed, next attempt follows");
        sleep(delay).await;
        Ok(())
    }

    /// The transfer made progress: the registry gets all attempts again.
    pub(crate) fn on_progress(&mut self) {
        self.failed_attempts = 0;
        self.backoff.reset();
        self.total_pause = Duration::ZERO;
        self.has_made_progress = true;
    }

    fn on_mirror_failure(&mut self, mirror: &Host, error: &Error) {
        let pause = match error {
            Error::WrongContent { .. } => WRONG_MIRROR_PAUSE,
            // A mirror that has sent data works, and only its transfer was interrupted.
            Error::Unreachable { .. } if !self.has_made_progress => MIRROR_PAUSE,
            _ => Duration::ZERO,
        };
        let transport = &self.transport;
        let id = mirror.id();
        transport.failed_mirrors.start(&id, pause);
        // A mirror need not have every image, so a missing one is not worth reporting.
        if error.is_not_found() {
            return;
        }
        let name = &mirror.url.origin;
        // The warning is limited, because each image needs many requests that fail alike.
        if transport.recent_warnings.start(&id, MIRROR_PAUSE) {
            tracing::warn!(mirror = %name, %error, "failed to use registry mirror");
        }
        let message = format!("mirror {name}: {}", error.reason());
        if !self.mirror_errors.contains(&message) {
            self.mirror_errors.push(message);
        }
    }
}

/// Defers the mirror with this ID, because it has sent wrong content.
pub(crate) fn reject_mirror(transport: &Transport, id: &str) {
    transport.failed_mirrors.start(&id.to_owned(), WRONG_MIRROR_PAUSE);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(HeaderName, &str)]) -> HeaderMap {
        let parse = |(name, value): &(HeaderName, &str)| {
            (name.clone(), value.parse().expect("a valid header"))
        };
        pairs.iter().map(parse).collect()
    }

    #[test]
    fn pauses_are_seconds_or_dates() {
        let status = StatusCode::TOO_MANY_REQUESTS;
        let seconds = |headers| retry_after(status, &headers).map(|pause| pause.as_secs());
        assert_eq!(seconds(headers(&[(RETRY_AFTER, " 7 ")])), Some(7));
        assert_eq!(seconds(headers(&[(RETRY_AFTER, "86400")])), Some(RETRY_AFTER_MAX.as_secs()));
        assert_eq!(seconds(headers(&[(RETRY_AFTER, "-1")])), None);
        assert_eq!(seconds(headers(&[])), None);
        let date = (DATE, "Sun, 06 Nov 1994 08:49:37 GMT");
        let later = (RETRY_AFTER, "Sun, 06 Nov 1994 08:50:07 GMT");
        let earlier = (RETRY_AFTER, "Sun, 06 Nov 1994 08:49:07 GMT");
        assert_eq!(seconds(headers(&[date.clone(), later.clone()])), Some(30));
        assert_eq!(seconds(headers(&[date, earlier])), Some(0));
        assert_eq!(seconds(headers(&[later])), None);
        let after_success = retry_after(StatusCode::OK, &headers(&[(RETRY_AFTER, "7")]));
        assert_eq!(after_success, None);
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_hold_all_requests_to_a_server() {
        let pauses = Pauses::default();
        let origin = |port| Origin::parse_https(&format!("reg.example:{port}")).expect("valid");
        let paused = origin(1);
        let other = origin(2);
        let start = Instant::now();
        assert!(pauses.start(&paused, Duration::from_secs(9)), "the pause is new");
        assert!(!pauses.start(&paused, Duration::from_secs(3)), "the longer pause continues");
        pauses.explain(&paused, "too many requests");
        let limit = Duration::from_secs(10);
        assert!(pauses.wait(&other, limit).await.is_ok());
        let refused = pauses.wait(&paused, Duration::from_secs(8)).await;
        let reason = refused.expect_err("too long").text;
        assert!(reason.starts_with("too many requests"), "{reason}");
        assert_eq!(start.elapsed().as_secs(), 0);
        let (first, second) =
            tokio::join!(pauses.wait(&paused, limit), pauses.wait(&paused, limit));
        assert!(first.is_ok() && second.is_ok());
        assert_eq!(start.elapsed().as_secs(), 9);
    }
}
