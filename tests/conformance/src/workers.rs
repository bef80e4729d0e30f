//! Runs several suites, which are files of scenarios, at the same time.

use std::panic::resume_unwind;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::scenario::Suite;

/// Scenarios wait about as long as they compute, so there are more threads than cores.
const EXTRA_THREADS: usize = 2;
/// Each thread runs a daemon, which delays the others.
const THREADS_MAX: usize = 6;

/// Calls `work` for each suite, and returns the results in the same order.
pub(crate) fn for_each<T: Send>(suites: &[Suite], work: impl Fn(&Suite) -> T + Sync) -> Vec<T> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let next = AtomicUsize::new(0);
    let take_suites = || {
        let mut own_results = vec![];
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(suite) = suites.get(index) else { return own_results };
            own_results.push((index, work(suite)));
        }
    };
    let mut indexed_results: Vec<_> = std::thread::scope(|scope| {
        let count = (cores + EXTRA_THREADS).min(THREADS_MAX);
        let threads: Vec<_> = (0..count).map(|_| scope.spawn(take_suites)).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined.flat_map(|result| result.unwrap_or_else(|panic| resume_unwind(panic))).collect()
    });
    indexed_results.sort_by_key(|(index, _)| *index);
    indexed_results.into_iter().map(|(_, result)| result).collect()
}
