//! Trials (canary and blue-green deployments): tasks with a new spec, the candidates, run beside
//! all stable ones. Each step gives them a share of the connections.
//!
//! The spec version of a task determines its [`Side`]. With `stable_version` 7 and
//! `withdrawn_version` 9:
//!
//! ```text
//! versions up to 7   stable      they have the previous spec
//! versions 8 and 9   withdrawn   candidates of a spec that is no longer tried
//! versions from 10   candidate   they have the spec that is tried now
//! ```

mod http;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::http::{Match, REQUESTS_MIN, Verdict, parse_error_margin, parse_matches};
use crate::route::RequestCounts;
use crate::{Timestamp, Version, duration};

const STEPS_MAX: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    /// Percentage of new connections for the candidates.
    pub share: u8,
    /// Percentage of requests that are copied to the candidates. If it is set, `share` is 0.
    pub shadow: u8,
    /// How long the step lasts; `None` waits for a promotion, a user's command to continue.
    pub duration: Option<Duration>,
}

/// Parses steps such as `5%:10m,50%`.
pub fn steps(text: &str) -> Result<Vec<Step>, String> {
    if text.split(',').count() > STEPS_MAX {
        return Err(format!("it can have at most {STEPS_MAX} steps"));
    }
    text.split(',').map(parse_step).collect()
}

fn parse_step(text: &str) -> Result<Step, String> {
    let (share_text, time) = match text.split_once(':') {
        Some((share, time)) => (share, Some(time.trim())),
        None => (text, None),
    };
    let shadow_text = share_text.trim().strip_prefix("shadow-");
    let percentage = shadow_text
        .unwrap_or(share_text)
        .trim()
        .strip_suffix('%')
        .and_then(|number| number.trim_end().parse().ok());
    let share = percentage.filter(|share| *share <= 100).ok_or(
        "each step must be a whole percentage from 0% to 100% with an optional duration, such as 5%:10m,50% or shadow-20%",
    )?;
    let duration = time
        .map(duration::parse)
        .transpose()
        .map_err(|problem| format!("duration of step {share}%: {problem}"))?;
    let (share, shadow) = if shadow_text.is_some() { (0, share) } else { (share, 0) };
    Ok(Step { share, shadow, duration })
}

/// The number of candidates for a share in percent: rounded up, and at least one.
#[must_use]
pub fn candidates(replicas: u64, share: u8) -> u64 {
    replicas.saturating_mul(share.into()).div_ceil(100).max(1)
}

/// The trial of a service's spec.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Trial {
    pub state: TrialState,
    /// Number of steps that have ended, and so the index of the present one.
    pub passed_steps: u8,
    /// Percentage of new connections that the candidates receive now.
    pub share: u8,
    /// Time from which all candidates of the present step were running.
    pub reached_at: Timestamp,
    /// Time of the last promotion after a pause. Earlier failures no longer count.
    pub resumed_at: Timestamp,
    /// Tasks below this spec version were stable until the candidates of an earlier trial took
    /// over. They are withdrawn.
    #[serde(skip)]
    pub first_stable_version: Version,
    /// Tasks up to this spec version are stable.
    pub stable_version: Version,
    /// The other tasks up to this spec version are withdrawn. Later ones are candidates.
    pub withdrawn_version: Version,
    /// The counts of requests since `reached_at`. Only stored when their [`Verdict`] changes.
    pub requests: RequestCounts,
}

/// State of a trial. The last three are results, which are only stored until the tasks that are no
/// longer needed have been marked to stop.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TrialState {
    /// The candidates for the step are starting. The share is still that of the step before.
    #[default]
    Starting,
    /// The candidates have their share, and the duration of the step has not elapsed yet.
    Running,
    /// The step waits for a promotion.
    Waiting,
    /// Candidates have failed, and receive no connections.
    Paused,
    /// The candidates replace the stable tasks of their slots.
    Passed,
    /// The service has the spec of the stable tasks again.
    RolledBack,
    /// The service has a new spec, neither the stable nor the tried one, which needs no trial.
    Replaced,
}

/// The part of a task in a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Stable,
    Candidate,
    /// A candidate of a spec that is no longer tried.
    Withdrawn,
}

impl Side {
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stable => "stable",
            Self::Candidate => "candidate",
            Self::Withdrawn => "withdrawn",
        }
    }
}

impl Trial {
    /// The side of the tasks with this spec version.
    #[must_use]
    pub fn side(&self, spec_version: Version) -> Side {
        if (self.first_stable_version..=self.stable_version).contains(&spec_version) {
            Side::Stable
        } else if spec_version <= self.withdrawn_version {
            Side::Withdrawn
        } else {
            Side::Candidate
        }
    }

    /// Whether the candidates have the share of the present step.
    #[must_use]
    pub fn has_reached_step(&self) -> bool {
        matches!(self.state, TrialState::Running | TrialState::Waiting)
    }

    /// Whether it has no result yet.
    #[must_use]
    pub fn is_open(&self) -> bool {
        !matches!(self.state, TrialState::Passed | TrialState::RolledBack | TrialState::Replaced)
    }

    /// The trial at the start of its next step.
    #[must_use]
    pub fn advanced(self) -> Self {
        Self {
            state: TrialState::Starting,
            passed_steps: self.passed_steps.saturating_add(1),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_have_a_share_and_an_optional_duration() {
        let expected = [(5, Some(600)), (100, None)].map(|(share, secs)| Step {
            share,
            duration: secs.map(Duration::from_secs),
            shadow: 0,
        });
        for text in ["5%:10m,100%", " 5 % : 600s , 100%\r\n"] {
            assert_eq!(steps(text).unwrap(), expected, "{text}");
        }
        let many = ["1%"; STEPS_MAX + 1].join(",");
        for text in ["5", "101%", "-1%", "0.5%", "5%:", "5%:10", "5%,", "shadow-101%", &many] {
            assert!(steps(text).is_err(), "{text}");
        }
    }
}
