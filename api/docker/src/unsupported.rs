//! Logs the unsupported calls that clients make, because many clients hide these errors.

use std::collections::BTreeSet;

use parking_lot::Mutex;

const CALLS_MAX: usize = 100;
/// A longer call is cut to this length.
const CALL_CHARS_MAX: usize = 100;

/// The calls that were already reported.
#[derive(Default)]
pub(crate) struct UnsupportedCalls(Mutex<BTreeSet<String>>);

impl UnsupportedCalls {
    /// Logs a call, such as `GET /foo`, once. Omit its query, which can have credentials.
    pub(crate) fn report(&self, call: &str) {
        let call: String = call.chars().take(CALL_CHARS_MAX).collect();
        let mut reported = self.0.lock();
        if reported.len() < CALLS_MAX && reported.insert(call.clone()) {
            tracing::info!(call, "unsupported call of a Docker client");
        }
    }
}
