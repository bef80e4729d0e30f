//! The state that all threads of the process share.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use proxy_client::message::{WARNING_CHARS_MAX, WARNINGS_MAX};
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::access_log::AccessLog;
use crate::activity::Phase;
use crate::clients::Clients;
use crate::gzip::Compressors;
use crate::routes::Routes;
use crate::tls::Keyring;

/// Limit for open requests to tasks, for each possible connection. HTTP/2 has many on one.
const REQUESTS_PER_CONNECTION: usize = 2;

/// Limit for open shadow copies, which are requests that are mirrored to a new version.
const SHADOW_COPIES_MAX: usize = 100;

/// Time in which at most [`WARNINGS_MAX`] warnings are reported.
const WARNING_PERIOD: Duration = Duration::from_secs(10);

pub(crate) struct State {
    pub(crate) routes: ArcSwap<Routes>,
    /// The TLS certificates with their private keys, the passwords and the error pages.
    pub(crate) keys: ArcSwap<Keyring>,
    pub(crate) clients: Clients,
    pub(crate) access_log: AccessLog,
    pub(crate) request_permits: Semaphore,
    pub(crate) shadow_copy_permits: Semaphore,
    /// Its only permit belongs to the thread that runs bcrypt.
    pub(crate) hashing: Semaphore,
    pub(crate) compressors: Compressors,
    /// Whether the daemon has sent the keys, of which there may be none.
    pub(crate) has_keys: AtomicBool,
    /// Whether a route needs them.
    pub(crate) needs_keys: AtomicBool,
    /// Whether a successor has the listening sockets.
    pub(crate) is_retired: AtomicBool,
    /// Whether the retired process no longer receives changes of the routes.
    pub(crate) is_stale: AtomicBool,
    /// Owns the async tasks, which end with their connections.
    pub(crate) tracker: TaskTracker,
    warnings: Mutex<Warnings>,
}

#[derive(Default)]
struct Warnings {
    texts: Vec<String>,
    period_end: Option<Instant>,
    /// Warnings of this period, including those that the daemon has fetched.
    count: usize,
}

impl State {
    pub(crate) fn new(clients: Clients) -> Self {
        Self {
            routes: ArcSwap::default(),
            keys: ArcSwap::default(),
            access_log: AccessLog::new(),
            request_permits: Semaphore::new(REQUESTS_PER_CONNECTION * clients.count_max),
            clients,
            shadow_copy_permits: Semaphore::new(SHADOW_COPIES_MAX),
            hashing: Semaphore::new(1),
            compressors: Compressors::default(),
            has_keys: AtomicBool::new(false),
            needs_keys: AtomicBool::new(false),
            is_retired: AtomicBool::new(false),
            is_stale: AtomicBool::new(false),
            tracker: TaskTracker::new(),
            warnings: Mutex::default(),
        }
    }

    pub(crate) fn phase(&self) -> Phase {
        if self.is_stale.load(Relaxed) {
            Phase::Stale
        } else if self.is_retired.load(Relaxed) {
            Phase::Retired
        } else {
            Phase::Serving
        }
    }

    /// Keeps a warning for the daemon, which escapes its control characters and logs it.
    pub(crate) fn warn(&self, text: fmt::Arguments<'_>) {
        let mut warnings = self.warnings.lock();
        let now = Instant::now();
        if warnings.period_end.is_none_or(|end| end < now) {
            warnings.period_end = Some(now + WARNING_PERIOD);
            // Warnings that the daemon has not fetched count toward the new period.
            warnings.count = warnings.texts.len();
        }
        if warnings.count < WARNINGS_MAX {
            warnings.count += 1;
            let text = text.to_string().chars().take(WARNING_CHARS_MAX).collect();
            warnings.texts.push(text);
        }
    }

    pub(crate) fn take_warnings(&self) -> Vec<String> {
        std::mem::take(&mut self.warnings.lock().texts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn warnings_have_a_limited_rate() {
        let state = State::new(Clients::new(1));
        // The second round falls into the period of the first.
        for expected in [WARNINGS_MAX, 0] {
            for number in 0..=WARNINGS_MAX {
                state.warn(format_args!("{number}"));
            }
            assert_eq!(state.take_warnings().len(), expected);
        }
    }
}
