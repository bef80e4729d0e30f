//! Locks that connections share.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning: a panic in one connection must not spread to the others.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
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
