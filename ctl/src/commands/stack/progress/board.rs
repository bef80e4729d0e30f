//! Shows the progress of all services of a stack.

use types::deployment::verdict::Verdict;

use crate::commands::service::progress::Report;
use crate::commands::service::wait::ProgressOutput;

pub(super) const SERVICES_SHOWN_MAX: usize = 20;

pub(super) struct Board(ProgressOutput);

impl Board {
    pub(super) fn new(quiet: bool) -> Self {
        Self(ProgressOutput::new(quiet))
    }

    /// `None` stands for a service that was removed.
    pub(super) fn show(&mut self, services: &[Option<Report>]) {
        let is_log = self.0.is_log();
        let open = services.iter().flatten().filter(|report| report.verdict != Verdict::Succeeded);
        let lines = open.filter_map(|report| {
            let service = &report.progress.service;
            // A log only gets the headline and obstacles, and not each step of each service.
            let has_steps = !(is_log && service.spec.task.rules().summarizes_progress());
            let text = obstacle(report).or_else(|| has_steps.then(|| step(report)))?;
            Some(format!("  {}: {text}", service.spec.name))
        });
        let shown = lines.take(SERVICES_SHOWN_MAX);
        self.0.show_lines(std::iter::once(headline(services)).chain(shown).collect());
    }
}

/// A service runs as long as any of its versions does, so the services in progress have their own count.
fn headline(services: &[Option<Report>]) -> String {
    let mut running = 0;
    let mut completed = 0;
    let mut in_progress = 0;
    for report in services.iter().flatten() {
        let is_summarized = report.progress.service.spec.task.rules().summarizes_progress();
        if !report.verdict.is_reached() {
            running += usize::from(report.running_stable_tasks > 0);
            in_progress += usize::from(!matches!(report.verdict, Verdict::Failed(_)));
        } else if is_summarized && report.progress.has_completed() {
            completed += 1;
        } else {
            running += 1;
        }
    }
    let mut text = format!("{running} of {} services run", services.len());
    for (count, state) in [(completed, "completed"), (in_progress, "in progress")] {
        if count > 0 {
            text += &format!(", {count} {state}");
        }
    }
    text
}

/// The reason why a service waits, unless that is only the start of its tasks.
fn obstacle(report: &Report) -> Option<String> {
    let progress = &report.progress;
    let is_held = progress.service.stage().is_held();
    if let Some(text) = report.trial_or_rebalancing_line() {
        Some(text)
    } else if is_held && !report.update_message().is_empty() {
        Some(report.update_message().to_owned())
    } else if let Some(reason) = progress.main_reason() {
        let prefix = if progress.running() == progress.desired { "restarted after: " } else { "" };
        Some(format!("{}, {prefix}{reason}", task_counts(report)))
    } else if is_held {
        Some("waiting for its turn".to_owned())
    } else if let Some(remark) = report.update_remark() {
        Some(remark.to_owned())
    } else {
        report.longer_watch_remark().map(|remark| task_counts(report) + remark)
    }
}

fn step(report: &Report) -> String {
    let progress = &report.progress;
    let is_summarized = progress.service.spec.task.rules().summarizes_progress();
    match progress.starting_state() {
        _ if is_summarized && progress.has_completed() => "completed".to_owned(),
        Some(state) if is_summarized => format!("{}, {}", task_counts(report), state.as_str()),
        Some(_) | None => task_counts(report),
    }
}

fn task_counts(report: &Report) -> String {
    let progress = &report.progress;
    let new = progress.running();
    match progress.running_old() {
        0 => format!("{new} of {} tasks", progress.desired),
        old => format!("{} of {} tasks, {new} updated", old + new, progress.desired),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use types::deployment::progress::{Progress, TaskProgress};
    use types::service::ServiceMode;
    use types::{TaskId, TaskState, Timestamp};

    use super::*;

    #[test]
    fn old_tasks_that_serve_count_as_running() {
        let mut service = types::testing::service(1);
        service.spec.mode = ServiceMode::Replicated { replicas: 2 };
        let task = |slot, state, current| TaskProgress {
            id: TaskId::MIN,
            slot,
            node_id: None,
            state,
            desired_state: TaskState::Running,
            message: String::new(),
            err: String::new(),
            current,
            changed_at: Timestamp::default(),
            failures: None,
            longer_watch: Duration::ZERO,
        };
        let rows = [
            (1, TaskState::Running, false),
            (1, TaskState::Starting, true),
            (2, TaskState::Running, false),
        ];
        let tasks = rows.map(|(slot, state, current)| task(slot, state, current));
        let report = Report {
            progress: Progress::new(Arc::new(service), &tasks, 0),
            verdict: Verdict::Progressing,
            running_stable_tasks: 2,
            has_failed_task: false,
            silent_nodes: vec![],
        };
        assert_eq!(step(&report), "2 of 2 tasks, 0 updated");
        assert_eq!(headline(&[Some(report)]), "1 of 1 services run, 1 in progress");
    }
}
