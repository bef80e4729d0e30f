//! Locks that connections share.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Ignores poisoning: a panic in one connection must not spread to the others.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
