//! The steps of a trial (a canary or blue-green deployment). Each step gives the *candidates*, the
//! tasks of the new version, a `share` of the traffic in percent. A `shadow` step only sends them
//! copies of requests. A step is `Starting` until its candidates run, then `Running` for its
//! duration or `Waiting` for a promotion. After the last step, the trial has `Passed`.

use types::Timestamp;
use types::route::RequestCounts;
use types::trial::{REQUESTS_MIN, Step, Trial, TrialState};

/// The candidates that the current step needs.
pub(super) struct Summary {
    pub(super) needed: usize,
    pub(super) all_run: bool,
    pub(super) has_error_limit: bool,
    /// The reason why some do not run, if it is known.
    pub(super) obstacle: Option<String>,
}

fn current_step(trial: Trial, steps: &[Step]) -> Option<&Step> {
    steps.get(usize::from(trial.passed_steps))
}

/// The number of candidates for the current step, or for the last one after all have passed. It
/// also suffices for the share that is still in effect (`trial.share`).
pub(super) fn candidates_needed(trial: Trial, steps: &[Step], replicas: u64) -> usize {
    let step = current_step(trial, steps).or(steps.last());
    let share = step.map_or(0, |step| step.share.max(step.shadow)).max(trial.share);
    usize::try_from(types::trial::candidates(replicas, share)).unwrap_or(usize::MAX)
}

/// The time at which the current step ends. `None` unless it runs and has a duration.
pub(super) fn end_time(trial: Trial, steps: &[Step]) -> Option<Timestamp> {
    let duration = current_step(trial, steps)?.duration?;
    (trial.state == TrialState::Running).then(|| trial.reached_at.plus(duration))
}

/// Whether a step that sends requests to the candidates has too few of them for an error rate.
fn lacks_requests(trial: Trial, steps: &[Step], candidates: &Summary) -> bool {
    candidates.has_error_limit
        && trial.requests.candidate < REQUESTS_MIN
        && current_step(trial, steps).is_some_and(|step| step.share.max(step.shadow) > 0)
}

/// The next state of a trial that is not paused.
pub(super) fn advance(trial: Trial, steps: &[Step], candidates: &Summary, now: Timestamp) -> Trial {
    let is_starting = trial.state == TrialState::Starting;
    if is_starting && !candidates.all_run {
        return trial;
    }
    let Some(step) = current_step(trial, steps) else {
        return Trial { state: TrialState::Passed, ..trial };
    };
    let is_step_over = end_time(trial, steps).is_some_and(|end| end <= now);
    if is_step_over && candidates.all_run && !lacks_requests(trial, steps, candidates) {
        return trial.advanced();
    }
    Trial {
        // A step without a duration waits until a user promotes the service.
        state: if step.duration.is_some() { TrialState::Running } else { TrialState::Waiting },
        share: step.share,
        // The counts and the duration of a step begin when its candidates run.
        requests: if is_starting { RequestCounts::default() } else { trial.requests },
        // After the clock was set back, the duration begins again.
        reached_at: if is_starting || trial.reached_at.is_ahead_of(now) {
            now
        } else {
            trial.reached_at
        },
        resumed_at: if trial.resumed_at.is_ahead_of(now) { now } else { trial.resumed_at },
        ..trial
    }
}

/// The message of the update status.
pub(super) fn describe(
    trial: Trial,
    steps: &[Step],
    candidates: &Summary,
    service_name: &str,
) -> String {
    let position = format!("step {}/{}", usize::from(trial.passed_steps) + 1, steps.len());
    let tasks = match candidates.needed {
        1 => "1 new task".to_owned(),
        count => format!("{count} new tasks"),
    };
    let shadow = current_step(trial, steps).map(|step| step.shadow).filter(|percent| *percent > 0);
    let traffic =
        |share: u8| shadow.map_or(format!("{share}%"), |percent| format!("copies of {percent}%"));
    let share = traffic(trial.share);
    let is_starting = trial.state == TrialState::Starting;
    let text = match (current_step(trial, steps), end_time(trial, steps)) {
        (None, _) => "all steps have passed".to_owned(),
        (Some(step), _) if is_starting => {
            format!("{position}: starting new tasks for {}", traffic(step.share))
        }
        (Some(_), Some(exact_end)) => {
            // Users see whole seconds.
            let end = Timestamp::from_secs(exact_end.since(Timestamp::default()).as_secs());
            let running = format!("{position}: {share} to {tasks}, until {end}");
            if lacks_requests(trial, steps, candidates) {
                format!("{running}, waiting for {REQUESTS_MIN} requests to judge the error rate")
            } else {
                running
            }
        }
        (Some(_), None) => format!(
            "{position}: {share} to {tasks}, waiting for `swarmctl service promote {service_name}`"
        ),
    };
    match &candidates.obstacle {
        _ if candidates.all_run => text,
        Some(obstacle) => format!("{text}; {obstacle}"),
        None if is_starting => text,
        None => format!("{text}; not all of them run"),
    }
}
