//! Decides which containers the kernel kills first when the node runs out of memory.
//!
//! The kernel kills the process with the most points: its memory in thousandths of the total, plus
//! its `oom_score_adj` (proc_pid_oom_score_adj(5)). A task gets its reservation as a negative
//! adjustment, so only the memory beyond its reservation counts. With 1000 MiB for containers:
//!
//! ```text
//!             uses      reserves   adjustment   points
//! database    600 MiB   650 MiB    -650         -50
//! leak        400 MiB              0            400
//! ```
//!
//! A daemon that may not lower scores, as in an unprivileged system container, raises all of them
//! by the same amount instead, until none is negative.

use std::sync::{Arc, LazyLock};

use background::blocking;
use runtime::Container;
use types::{Task, TaskId};

use crate::shared::Shared;

const SCORE_MAX: i32 = 1000;
/// Above the scores of the shims, whose containers would end with them.
const RESERVED_SCORE_MIN: i32 = -900;
/// As for the steps of builds. The task for which it stands in may still run.
const STAND_IN_SCORE: i32 = 800;

/// The daemon lowers its own score at its start, if the kernel lets it.
static MAY_LOWER: LazyLock<bool> = LazyLock::new(|| {
    std::fs::read_to_string("/proc/self/oom_score_adj").is_ok_and(|score| score.starts_with('-'))
});

/// The adjustment for a task on a node with this much memory for containers.
fn score(task: &Task, total_bytes: impl FnOnce() -> u64) -> i32 {
    let configured = task.spec.container.oom_score_adj;
    match task.spec.resources.reservations.memory_bytes {
        _ if configured != 0 || task.is_local() => configured,
        0 if task.is_stand_in => STAND_IN_SCORE,
        0 => 0,
        reserved => {
            let share = reserved.saturating_mul(1000).div_ceil(total_bytes().max(1));
            RESERVED_SCORE_MIN.max(-i32::try_from(share).unwrap_or(SCORE_MAX))
        }
    }
}

impl Shared {
    /// The adjustment that the container of a task should have. Blocks.
    pub(crate) fn oom_score(&self, task: &Task) -> i32 {
        score(task, || self.node_memory().map_or(u64::MAX, |memory| memory.total_bytes))
    }

    /// Applies the recorded score of a container whose program is about to start. A failure is only
    /// logged, because a task without this protection is better than none.
    pub(crate) async fn apply_oom_score(self: &Arc<Self>, task: &Task) {
        let scores = self.records.oom_scores();
        let lowest = scores.iter().map(|(_, score)| *score).fold(0, i32::min);
        let offset = if *MAY_LOWER { 0 } else { -lowest };
        let has_set_offset = offset > 0 && scores.contains(&(task.id, lowest));
        for (id, wanted) in scores {
            let score = SCORE_MAX.min(wanted + offset);
            // The runtime has already set the score of the spec.
            let is_due = if id == task.id {
                score != task.spec.container.oom_score_adj
            } else {
                has_set_offset
            };
            if is_due && let Err(error) = self.set_oom_score(id, score).await {
                tracing::warn!(task = %id, score, error, "failed to set the OOM score");
            }
        }
    }

    async fn set_oom_score(&self, task: TaskId, score: i32) -> Result<(), String> {
        match self.runtime.attach(task.as_str()).await.map_err(|error| error.to_string())? {
            Some(container) => blocking(move || write_scores(&container, score)).await,
            None => Ok(()),
        }
    }
}

fn write_scores(container: &Container, score: i32) -> Result<(), String> {
    for pid in container.processes().map_err(|error| error.to_string())? {
        // A process can exit at any time.
        let written = std::fs::write(format!("/proc/{pid}/oom_score_adj"), score.to_string());
        files::optional(written).map_err(|error| format!("process {pid}: {error}"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_lower_the_score_and_stand_ins_raise_it() {
        for (configured, reserved, is_stand_in, expected) in [
            (0, 0, false, 0),
            (0, 0, true, STAND_IN_SCORE),
            (0, 1300, true, -650),
            (0, 1, false, -1),
            (0, u64::MAX, false, RESERVED_SCORE_MIN),
            (7, 1300, true, 7),
        ] {
            let service_id = types::ServiceId::from_number(1);
            let mut task = Task { service_id, is_stand_in, ..types::testing::task(1) };
            let spec = Arc::make_mut(&mut task.spec);
            spec.container.oom_score_adj = configured;
            spec.resources.reservations.memory_bytes = reserved;
            assert_eq!(score(&task, || 2000), expected, "{configured} {reserved} {is_stand_in}");
        }
    }
}
