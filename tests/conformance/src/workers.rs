//! Runs several suites, which are files of scenarios, at the same time.

use std::sync::atomic::{AtomicUsize, Ordering};

use crate::scenario::Suite;

/// Scenarios wait about as long as they compute, so there are more workers than cores. This limit
/// exists because each worker runs a daemon, which delays the others.
const WORKERS_MAX: usize = 6;

/// Calls `work` for each suite, and returns the results in the same order.
pub(crate) fn for_each<T: Send>(suites: &[Suite], work: impl Fn(&Suite) -> T + Sync) -> Vec<T> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let next = AtomicUsize::new(0);
    let worker = || {
        let indexes = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let results = indexes.map_while(|index| Some((index, work(suites.get(index)?))));
        results.collect::<Vec<_>>()
    };
    let mut results: Vec<_> = std::thread::scope(|scope| {
        let count = (cores + 2).min(WORKERS_MAX);
        let workers: Vec<_> = (0..count).map(|_| scope.spawn(worker)).collect();
        let results = workers.into_iter().map(|worker| worker.join());
        results
            .flat_map(|result| result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
            .collect()
    });
    results.sort_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}
