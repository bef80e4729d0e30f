//! The steps of a trial (a canary or blue-green deployment). Each step gives the *candidates*,
//! which are the tasks of the new version, a `share` of the traffic or copies of a `shadow` share,
//! in percent. This module decides their number, the end of the step and its description.

use types::Timestamp;
use types::route::RequestCounts;
use types::trial::{REQUESTS_MIN, Step, Trial, TrialState};

/// The candidates that the current step needs.
pub(super) struct Candidates {
    pub(super) needed: usize,
    pub(super) are_running: bool,
    /// Whether the service sets a maximum error rate for them.
    pub(super) are_judged: bool,
    /// The reason why some do not run, if it is known.
    pub(super) obstacle: Option<String>,
}

fn current_step(trial: Trial, steps: &[Step]) -> Option<&Step> {
    steps.get(usize::from(trial.passed_steps))
}

/// The number of candidates for the share, or shadow share, of the current step. If that is lower
/// than in the step before, the number only falls once the lower share is in effect.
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
fn lacks_requests(trial: Trial, steps: &[Step], candidates: &Candidates) -> bool {
    candidates.are_judged
        && trial.requests.candidate < REQUESTS_MIN
        && current_step(trial, steps).is_some_and(|step| step.share.max(step.shadow) > 0)
}

/// The next state of a trial that is not paused.
pub(super) fn next(trial: Trial, steps: &[Step], candidates: &Candidates, now: Timestamp) -> Trial {
    let is_starting = trial.state == TrialState::Starting;
    if is_starting && !candidates.are_running {
        return trial;
    }
    let Some(step) = current_step(trial, steps) else {
        return Trial { state: TrialState::Passed, ..trial };
    };
    if candidates.are_running
        && !lacks_requests(trial, steps, candidates)
        && end_time(trial, steps).is_some_and(|at| at <= now)
    {
        return trial.advanced();
    }
    Trial {
        // A step without a duration waits until a user promotes the service.
        state: if step.duration.is_some() { TrialState::Running } else { TrialState::Waiting },
        share: step.share,
        requests: if is_starting { RequestCounts::default() } else { trial.requests },
        reached_at: if is_starting { now } else { trial.reached_at },
        ..trial
    }
}

/// The message of the update status.
pub(super) fn describe(
    trial: Trial,
    steps: &[Step],
    candidates: &Candidates,
    service: &str,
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
        (Some(_), Some(at)) => {
            // Users see whole seconds.
            let at = Timestamp::from_secs(at.since(Timestamp::default()).as_secs());
            let text = format!("{position}: {share} to {tasks}, until {at}");
            if lacks_requests(trial, steps, candidates) {
                format!("{text}, waiting for {REQUESTS_MIN} requests to judge the error rate")
            } else {
                text
            }
        }
        (Some(_), None) => format!(
            "{position}: {share} to {tasks}, waiting for `swarmctl service promote {service}`"
        ),
    };
    match &candidates.obstacle {
        _ if candidates.are_running => text,
        Some(obstacle) => format!("{text}; {obstacle}"),
        None if is_starting => text,
        None => format!("{text}; not all of them run"),
    }
}
