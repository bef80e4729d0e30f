//! The activity of a client's connection, and its time limits.
//!
//! A connection is in a step that the client must finish, busy with requests, or idle. Once a
//! second, [`Activity::verdict`] checks the limit of that state:
//!
//! ```text
//! accepted               step: 10 s for the handshake, and again for the first headers
//! headers complete       busy: no limit here
//! response sent          idle: 120 s. Then HTTP/1 closes, and HTTP/2 gets GOAWAY and 10 s more
//! next byte of HTTP/1    step: 10 s for the headers
//! client half-closes     10 s for the response to make progress
//! process is retired     HTTP/2 gets GOAWAY; once it is stale, idle HTTP/1 closes
//! ```

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use http::Version;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

/// Limit for the handshake, for the headers of a request, and for closing.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Shorter writes do not reset the idle time: they can be answers to HTTP/2 pings, which must not
/// keep a connection open.
const RESPONSE_BYTES_MIN: usize = 256;

/// How far the replacement of this process by a successor has advanced.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Phase {
    Serving,
    /// A successor has the listening sockets.
    Retired,
    /// Retired, and the daemon no longer sends changes, so that the routes may be outdated.
    Stale,
}

/// One connection of a visitor or load balancer.
pub(crate) struct Client {
    pub(crate) activity: Mutex<Activity>,
    /// Tells an HTTP/2 client to open no further stream.
    pub(crate) go_away: Notify,
    /// Closes the connection.
    pub(crate) abort: OnceLock<AbortHandle>,
}

#[derive(Clone, Copy)]
pub(crate) struct Activity {
    open_requests: usize,
    /// When the current step, idle time or half-close began.
    since: Instant,
    /// Whether the client has to finish a step, as opposed to being free to stay idle.
    is_in_step: bool,
    /// Known from the first request.
    is_http2: bool,
    /// Whether the end of a response waits for the client to read.
    pub(crate) is_write_blocked: bool,
    /// Whether the client has announced that no further request follows.
    pub(crate) is_last_request: bool,
    /// Whether the client has closed its sending side after that request.
    is_half_closed: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Keep,
    GoAway,
    Close,
}

/// Keeps a connection from being idle.
pub(crate) struct OpenRequest(Arc<Client>);

impl Client {
    pub(crate) fn new(now: Instant) -> Self {
        let activity = Activity {
            open_requests: 0,
            since: now,
            is_in_step: true,
            is_http2: false,
            is_write_blocked: false,
            is_last_request: false,
            is_half_closed: false,
        };
        Self { activity: Mutex::new(activity), go_away: Notify::new(), abort: OnceLock::new() }
    }

    pub(crate) fn open_request(self: &Arc<Self>, version: Version) -> OpenRequest {
        let mut activity = self.activity.lock();
        activity.open_requests += 1;
        activity.is_in_step = false;
        activity.is_http2 = version == Version::HTTP_2;
        OpenRequest(Arc::clone(self))
    }

    /// The start of the idle time; `None` while the connection has open requests.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        let activity = self.activity.lock();
        (activity.open_requests == 0).then_some(activity.since)
    }

    pub(crate) fn close(&self) {
        if let Some(task) = self.abort.get() {
            task.abort();
        }
    }
}

impl Activity {
    pub(crate) fn begin_step(&mut self, now: Instant) {
        self.is_in_step = true;
        self.since = now;
    }

    /// On an idle HTTP/1 connection, a read begins the headers of the next request.
    pub(crate) fn note_read(&mut self, now: Instant) {
        let is_idle = self.open_requests == 0 && !self.is_in_step && !self.is_write_blocked;
        if is_idle && !self.is_http2 {
            self.begin_step(now);
        }
    }

    /// Called at EOF from the client. Returns whether to hide the EOF from hyper, which would drop
    /// the open request. Programs such as `nc` half-close after their last request and still await
    /// the response. Any other client that sends EOF has left.
    pub(crate) fn note_eof(&mut self, now: Instant) -> bool {
        let is_waiting = self.is_last_request && self.open_requests > 0;
        if is_waiting && !self.is_half_closed {
            self.is_half_closed = true;
            self.since = now;
        }
        is_waiting
    }

    pub(crate) fn note_write(&mut self, bytes: usize, now: Instant) {
        if !self.is_in_step && bytes >= RESPONSE_BYTES_MIN {
            self.since = now;
        }
    }

    pub(crate) fn verdict(&self, now: Instant, phase: Phase) -> Verdict {
        let elapsed = now - self.since;
        // A response that waits for the client to read is still in progress, unless a step began.
        let is_busy = self.open_requests > 0 || (self.is_write_blocked && !self.is_in_step);
        let has_waited = |limit| !is_busy && elapsed >= limit;
        let limit = if self.is_in_step {
            STEP_TIMEOUT
        } else if self.is_http2 {
            IDLE_TIMEOUT + STEP_TIMEOUT
        } else if phase == Phase::Stale {
            Duration::ZERO // A stale process refuses requests, so clients must reconnect.
        } else {
            IDLE_TIMEOUT
        };
        // Only a write would show whether a client that has closed its sending side is still there.
        let is_gone = self.is_half_closed && !self.is_write_blocked && elapsed >= STEP_TIMEOUT;
        if has_waited(limit) || is_gone {
            Verdict::Close
        } else if self.is_http2 && (phase != Phase::Serving || has_waited(IDLE_TIMEOUT)) {
            Verdict::GoAway
        } else {
            Verdict::Keep
        }
    }
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        let mut activity = self.0.activity.lock();
        activity.open_requests -= 1;
        activity.since = Instant::now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_and_half_closed_connections_expire() {
        let client = Arc::new(Client::new(Instant::now()));
        let verdict_after = |seconds| {
            let activity = client.activity.lock();
            activity.verdict(activity.since + Duration::from_secs(seconds), Phase::Serving)
        };
        assert_eq!([9, 10].map(verdict_after), [Verdict::Keep, Verdict::Close]);
        let request = client.open_request(Version::HTTP_11);
        assert_eq!(verdict_after(9999), Verdict::Keep);
        drop(request);
        assert_eq!([119, 120].map(verdict_after), [Verdict::Keep, Verdict::Close]);
        client.activity.lock().note_read(Instant::now());
        assert_eq!(verdict_after(10), Verdict::Close);
        drop(client.open_request(Version::HTTP_2)); // A completed request makes it idle again.
        assert_eq!([120, 130].map(verdict_after), [Verdict::GoAway, Verdict::Close]);

        // After a half-close, a connection expires even though its request is open.
        let _request = client.open_request(Version::HTTP_11);
        assert!(!client.activity.lock().note_eof(Instant::now()));
        client.activity.lock().is_last_request = true;
        assert!(client.activity.lock().note_eof(Instant::now()));
        assert_eq!([9, 10].map(verdict_after), [Verdict::Keep, Verdict::Close]);
    }
}
