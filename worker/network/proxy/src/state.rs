//! The state that all threads of the process share.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use proxy_client::message::{WARNING_CHARS_MAX, WARNINGS_MAX};
use tokio::sync::Semaphore;
use tokio_util::task::TaskTracker;

use crate::activity::Phase;
use crate::clients::Clients;
use crate::routes::Routes;
use crate::tls::Keyring;

/// Most open requests to tasks, over all clients. Each HTTP/2 connection alone can have 128.
const REQUESTS_MAX: usize = 40_000;

/// Most open shadow copies, which are requests that are mirrored to a new version.
const COPIES_MAX: usize = 100;

/// Time in which at most [`WARNINGS_MAX`] errors are reported.
const WARNING_PERIOD: Duration = Duration::from_secs(10);

pub(crate) struct State {
    pub(crate) routes: ArcSwap<Routes>,
    pub(crate) keys: ArcSwap<Keyring>,
    pub(crate) clients: Clients,
    pub(crate) requests: Semaphore,
    pub(crate) copies: Semaphore,
    /// Whether the process has reached [`Phase::Retired`] and [`Phase::Stale`].
    pub(crate) is_retired: AtomicBool,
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
            clients,
            requests: Semaphore::new(REQUESTS_MAX),
            copies: Semaphore::new(COPIES_MAX),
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

    /// Keeps an error for the daemon, which escapes and logs it.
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
        let state = State::new(Clients::new(0));
        for expected in [WARNINGS_MAX, 0] {
            (0..100).for_each(|number| state.warn(format_args!("{number}")));
            assert_eq!(state.take_warnings().len(), expected);
        }
    }
}
