//! Decides when a container starts again.

use std::time::Duration;

use types::local::{RestartCondition, RestartPolicy};

use crate::container::{Goal, Status};

/// Delay before the first restart, as in Docker. It doubles with each further one.
const DELAY_MIN: Duration = Duration::from_millis(100);
const DELAY_MAX: Duration = Duration::from_mins(1);
/// Duration of a run after which the next delay is the shortest one.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// Whether a container starts again after the end of a run.
pub(crate) fn should_restart(policy: RestartPolicy, status: &Status) -> bool {
    let is_unlimited = policy.max_retries == 0;
    let may_retry = is_unlimited || status.restart_count < policy.max_retries;
    status.goal == Goal::Running
        && match policy.condition {
            RestartCondition::No => false,
            RestartCondition::OnFailure => status.exit.code != 0 && may_retry,
            RestartCondition::Always | RestartCondition::UnlessStopped => true,
        }
}

/// Whether a container that has ended starts when the daemon starts. With the policy `always`, it
/// does so even if a user had stopped it.
pub(crate) fn should_start_with_daemon(policy: RestartPolicy, status: &Status) -> bool {
    let was_stopped = status.goal == Goal::Stopped;
    should_restart(policy, status) || (was_stopped && policy.condition == RestartCondition::Always)
}

/// The delay before the next run, after a run of this duration.
pub(crate) fn next_delay(last_delay: Duration, run_time: Duration) -> Duration {
    if run_time >= STABLE_AFTER { DELAY_MIN } else { (last_delay * 2).clamp(DELAY_MIN, DELAY_MAX) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Exit;

    fn status(goal: Goal, code: i32, restart_count: u32) -> Status {
        Status { goal, restart_count, exit: Exit { code, ..Exit::default() }, ..Status::default() }
    }

    #[test]
    fn policies_decide_after_each_end() {
        use Goal::{Created, Running, Stopped};
        use RestartCondition::{Always, No, OnFailure, UnlessStopped};
        // Columns: condition, goal (the last request), exit code, (restarts, starts with daemon).
        for (condition, goal, code, expected) in [
            (No, Running, 1, (false, false)),
            (OnFailure, Running, 1, (true, true)),
            (OnFailure, Running, 0, (false, false)),
            (OnFailure, Stopped, 143, (false, false)),
            (Always, Running, 0, (true, true)),
            (Always, Stopped, 0, (false, true)),
            (Always, Created, 0, (false, false)),
            (UnlessStopped, Running, 0, (true, true)),
            (UnlessStopped, Stopped, 0, (false, false)),
            (UnlessStopped, Created, 0, (false, false)),
        ] {
            let policy = RestartPolicy { condition, max_retries: 0 };
            // Without `max_retries`, the number of earlier restarts does not matter.
            let status = status(goal, code, 7);
            let found =
                (should_restart(policy, &status), should_start_with_daemon(policy, &status));
            assert_eq!(found, expected, "{condition:?} {goal:?} {code}");
        }
    }

    #[test]
    fn retries_after_failures_are_limited() {
        let policy = RestartPolicy { condition: RestartCondition::OnFailure, max_retries: 2 };
        let decisions =
            [0, 1, 2].map(|count| should_restart(policy, &status(Goal::Running, 1, count)));
        assert_eq!(decisions, [true, true, false]);
    }

    #[test]
    fn delays_double_until_a_run_is_stable() {
        let unstable_run = STABLE_AFTER.saturating_sub(Duration::from_secs(1));
        let mut delay = Duration::ZERO;
        let mut delays = vec![];
        for _ in 0..12 {
            delay = next_delay(delay, unstable_run);
            delays.push(delay.as_millis());
        }
        let first = [100, 200, 400, 800, 1600, 3200, 6400, 12_800, 25_600, 51_200];
        assert_eq!(delays[..10], first);
        assert_eq!(delays[10..], [60_000, 60_000]);
        assert_eq!(next_delay(delay, STABLE_AFTER), DELAY_MIN);
    }
}
