//! The versions of a service while a release is in progress.

use proto::containers::RoutedRequests;
use syntax::human;
use types::update::UpdateState;
use types::{Service, Task, TaskState};

use crate::changes::image_change;
use crate::tasks::is_candidate;
use crate::without_digest;

/// The image of a service: `web:2`, or `web:1 → 2` while tasks of both can run.
#[must_use]
pub fn image(service: &Service) -> String {
    let new = &service.spec.task.container.image;
    let previous = service.previous_spec.as_ref().filter(|_| release(service).is_some());
    match previous.map(|spec| &spec.task.container.image).filter(|old| *old != new) {
        Some(old) => short_change(old, new),
        None => without_digest(new).to_owned(),
    }
}

/// Two images without what they have in common: the registry, and the name if only the tags differ.
fn short_change(old: &str, new: &str) -> String {
    let [old, new] = image_change(old, new);
    let [(old_path, old_name), (new_path, new_name)] =
        [&old, &new].map(|image| image.rsplit_once('/').unwrap_or(("", image)));
    if old_path != new_path {
        return format!("{old} → {new}");
    }
    match (old_name.split_once(':'), new_name.split_once(':')) {
        (Some((name, _)), Some((other, tag))) if name == other => format!("{old_name} → {tag}"),
        _ => format!("{old_name} → {new_name}"),
    }
}

/// The state of an unfinished update, such as `step 1/2: 5%`; `None` if there is none.
#[must_use]
pub fn release(service: &Service) -> Option<String> {
    Some(match service.update_state()? {
        UpdateState::Completed | UpdateState::RollbackCompleted => return None,
        UpdateState::Paused => "update paused".to_owned(),
        UpdateState::RollbackPaused => "rollback paused".to_owned(),
        UpdateState::RollbackStarted => "rolling back".to_owned(),
        UpdateState::Updating => service.trial_position().unwrap_or_else(|| "updating".to_owned()),
    })
}

/// The numbers of tasks, followed by that of recent restarts if there were any. The history of a
/// slot is short, so there can have been more.
#[must_use]
pub fn with_restarts(counts: String, crashes: u64) -> String {
    if crashes == 0 { counts } else { format!("{counts} ({})", human::count(crashes, "restart")) }
}

/// The text that takes the place of the numbers of tasks after `stack stop`.
pub const STOPPED: &str = "stopped";

/// The running tasks of a canary or blue-green update, such as `4 stable, 1 candidate`.
pub fn trial_counts<'a>(
    service: &Service,
    [running, desired]: [u64; 2],
    tasks: impl IntoIterator<Item = &'a Task>,
) -> Option<String> {
    service.open_trial()?;
    let candidates = tasks.into_iter().filter(|task| {
        let is_live = task.is_runnable() && task.status.state == TaskState::Running;
        task.service_id == service.id && is_live && is_candidate(service, task)
    });
    let candidates = human::count(candidates.count(), "candidate");
    let missing = if running < desired { format!(" of {desired}") } else { String::new() };
    Some(format!("{running}{missing} stable, {candidates}"))
}

/// The requests that one version of a service has answered.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    pub requests: u64,
    pub errors: u64,
    micros: u64,
}

impl Traffic {
    /// The traffic of the stable tasks and of the candidates, between two readings of a proxy.
    #[must_use]
    pub fn between(before: &RoutedRequests, after: &RoutedRequests) -> [Self; 2] {
        let [all, candidates] = [0, 1].map(|index| {
            Self::read(after)[index].combine(Self::read(before)[index], u64::saturating_sub)
        });
        [all.combine(candidates, u64::saturating_sub), candidates]
    }

    /// The counters of all tasks, and those of the candidates.
    fn read(counts: &RoutedRequests) -> [Self; 2] {
        [
            Self { requests: counts.total, errors: counts.errors, micros: counts.micros },
            Self {
                requests: counts.candidate_total,
                errors: counts.candidate_errors,
                micros: counts.candidate_micros,
            },
        ]
    }

    fn combine(self, other: Self, combine: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: combine(self.requests, other.requests),
            errors: combine(self.errors, other.errors),
            micros: combine(self.micros, other.micros),
        }
    }

    pub fn sum(parts: impl Iterator<Item = [Self; 2]>) -> [Self; 2] {
        parts.fold(Default::default(), |sum, part| {
            [0, 1].map(|side| sum[side].combine(part[side], u64::saturating_add))
        })
    }

    /// The number of errors, with their share unless there are none.
    #[must_use]
    pub fn error_text(self) -> String {
        match self.errors {
            0 => "0".to_owned(),
            errors => {
                format!("{errors} ({})", human::percent(errors as f64 / self.requests as f64))
            }
        }
    }

    #[must_use]
    pub fn mean_latency(self) -> String {
        match self.requests {
            0 => "–".to_owned(),
            requests => human::latency(self.micros as f64 / requests as f64 / 1e6),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn change_of_an_image_omits_what_stays() {
        for (old, new, expected) in [
            ("web:1", "web:2", "web:1 → 2"),
            ("a.example:5000/shop/web:1@sha256:0", "a.example:5000/shop/web:2", "web:1 → 2"),
            ("a.example/web:1", "a.example/site:1", "web:1 → site:1"),
            ("a.example/web:1", "b.example/web:1", "a.example/web:1 → b.example/web:1"),
            ("web:1@sha256:aa", "web:1@sha256:bb", "web:1 (aa) → 1 (bb)"),
            ("web", "web:2", "web → web:2"),
        ] {
            assert_eq!(short_change(old, new), expected);
        }
    }

    #[test]
    fn restarts_follow_the_numbers_of_tasks() {
        let shown = [0, 1, 3].map(|crashes| with_restarts("1/1".to_owned(), crashes));
        assert_eq!(shown, ["1/1", "1/1 (1 restart)", "1/1 (3 restarts)"]);
    }

    #[test]
    fn traffic_is_divided_between_the_versions() {
        let before = RoutedRequests { total: 100, errors: 7, ..RoutedRequests::default() };
        let after = RoutedRequests {
            total: 200,
            errors: 12,
            micros: 1_080_000,
            candidate_total: 20,
            candidate_errors: 5,
            candidate_micros: 1_000_000,
        };
        let texts = Traffic::between(&before, &after)
            .map(|side| format!("{} {} {}", side.requests, side.error_text(), side.mean_latency()));
        assert_eq!(texts, ["80 0 1.0ms", "20 5 (25%) 50ms"]);
    }
}
