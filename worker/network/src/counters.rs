//! Counters of passes, which compare the kernel state with the desired state, and of repairs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use crate::plan::ChangeKind;

/// The live counters, which the networking thread updates. [`Counts`] is a snapshot of them.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    passes: AtomicU64,
    last_pass_micros: AtomicU64,
    /// Indexed by the discriminant of [`ChangeKind`].
    repairs: [AtomicU64; ChangeKind::ALL.len()],
    refusals: AtomicU64,
}

/// Values of the counters since the daemon started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Comparisons of the kernel state with the desired state.
    pub passes: u64,
    /// Duration of the last pass.
    pub pass_last: Duration,
    /// Unexpected differences that passes have found and repaired, by kind.
    pub repairs: BTreeMap<ChangeKind, u64>,
    /// Changes that the kernel refused. The statistics of a node show them as `failed_changes`.
    pub refusals: u64,
}

impl Counters {
    pub(crate) fn count_pass(&self, duration: Duration) {
        self.passes.fetch_add(1, Ordering::Relaxed);
        let micros = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
        self.last_pass_micros.store(micros, Ordering::Relaxed);
    }

    pub(crate) fn count_repair(&self, kind: ChangeKind) {
        self.repairs[kind as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn count_refusal(&self) {
        self.refusals.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn snapshot(&self) -> Counts {
        let repairs = ChangeKind::ALL
            .into_iter()
            .map(|kind| (kind, self.repairs[kind as usize].load(Ordering::Relaxed)));
        Counts {
            passes: self.passes.load(Ordering::Relaxed),
            pass_last: Duration::from_micros(self.last_pass_micros.load(Ordering::Relaxed)),
            repairs: repairs.collect(),
            refusals: self.refusals.load(Ordering::Relaxed),
        }
    }
}
