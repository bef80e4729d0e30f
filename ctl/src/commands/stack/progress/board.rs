//! The progress of all services of a stack, and the decision that one of them keeps crashing.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ctl_client::error::Error;
use types::stack::Rules;
use types::update::UpdateCause;
use types::{Service, TaskState};

use crate::commands::service::Operation;
use crate::commands::service::progress::{Convergence, Progress};
use crate::commands::service::wait::{ProgressDisplay, ProgressOutput};

pub(super) const SERVICES_SHOWN_MAX: usize = 20;
/// Number of failed tasks in one slot at which the wait fails. A few failures are normal, because
/// programs often exit until their database responds.
const FAILURES_MAX: usize = 5;
/// The same for a service beside others under Compose's rules: a minute of restarts. Many published
/// files give their database no health check, so it counts as running while it creates its files.
const COMPOSE_FAILURES_MAX: usize = 12;

pub(super) struct Board<'s> {
    output: ProgressOutput,
    /// The lines of the services that do not run yet, by the index of the service.
    lines: BTreeMap<usize, String>,
    services: &'s [(Service, Operation)],
    /// By the index of the service, and only under Compose's rules.
    activities: BTreeMap<usize, Activity>,
    /// The lines of the services whose update waits for a `promote` command, by service name.
    awaiting_promotion: BTreeMap<String, String>,
    /// The indexes of the services that are in a rolling update.
    rolling: BTreeSet<usize>,
    /// The indexes of the services whose first progress has arrived.
    reported: BTreeSet<usize>,
    is_shown: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Activity {
    /// A task downloads its image, or waits for its health check, and none has failed.
    Starting,
    /// All tasks have done their work, like those of a migration.
    Completed,
    Other,
}

impl<'s> Board<'s> {
    pub(super) fn new(quiet: bool, services: &'s [(Service, Operation)]) -> Self {
        let names = services.iter().map(|(service, _)| service.spec.name.clone());
        Self {
            output: ProgressOutput::new(quiet),
            lines: names.enumerate().collect(),
            services,
            activities: BTreeMap::new(),
            awaiting_promotion: BTreeMap::new(),
            rolling: BTreeSet::new(),
            reported: BTreeSet::new(),
            is_shown: false,
        }
    }

    /// Shows the board once all services have reported. Before that, its count of running services
    /// would be too low.
    pub(super) fn show_once_all_reported(&mut self) {
        if !self.is_shown && !self.services.is_empty() && self.reported.len() == self.services.len()
        {
            self.is_shown = true;
            self.show();
        }
    }

    fn set(&mut self, index: usize, line: String) {
        self.lines.insert(index, line);
        self.show();
    }

    fn finish(&mut self, index: usize) {
        self.lines.remove(&index);
        self.show();
    }

    /// Whether no remaining service, if any, can finish before a `promote` command: the rolling
    /// update of each waits for an unfinished service, through `depends_on` with `restart`.
    pub(super) fn only_awaits_promotion(&self) -> bool {
        let remaining = || self.lines.keys().map(|index| &self.services[*index].0.spec);
        let is_unfinished = |name: &String| {
            self.awaiting_promotion.contains_key(name)
                || remaining().any(|service| service.name == *name)
        };
        self.lines.keys().all(|index| self.rolling.contains(index))
            && remaining().all(|spec| {
                spec.depends_on
                    .iter()
                    .any(|dependency| dependency.restart && is_unfinished(&dependency.service))
            })
    }

    /// Whether a service that the one at `index` may need is still starting. Those that depend on it
    /// do not count, because they may only be waiting for it.
    fn may_await_another(&self, index: usize) -> bool {
        let name_at = |index: usize| &self.services[index].0.spec.name;
        let mut dependents: BTreeMap<&String, Vec<usize>> = BTreeMap::new();
        for (dependent, (service, _)) in self.services.iter().enumerate() {
            for dependency in &service.spec.depends_on {
                dependents.entry(&dependency.service).or_default().push(dependent);
            }
        }
        let mut others = self.activities.clone();
        let mut excluded = vec![index];
        while let Some(next) = excluded.pop() {
            others.remove(&next);
            excluded.extend(dependents.remove(name_at(next)).into_iter().flatten());
        }
        others.values().any(|activity| *activity == Activity::Starting)
    }

    fn headline(&self) -> String {
        let finished = self.activities.iter().filter(|(index, _)| !self.lines.contains_key(index));
        let completed = finished.filter(|(_, activity)| **activity == Activity::Completed).count();
        let all = self.services.len();
        let running = all - self.lines.len() - completed;
        match completed {
            0 => format!("{running} of {all} services run"),
            _ => format!("{running} of {all} services run, {completed} completed"),
        }
    }

    fn show(&mut self) {
        if !self.is_shown {
            return;
        }
        let headline = self.headline();
        let lines = self
            .lines
            .values()
            .chain(self.awaiting_promotion.values())
            .filter(|line| !line.is_empty())
            .take(SERVICES_SHOWN_MAX)
            .map(|line| format!("  {line}"));
        self.output.show_lines(std::iter::once(headline).chain(lines).collect());
    }
}

pub(super) struct ServiceLine<'b, 's> {
    board: &'b RefCell<Board<'s>>,
    pub(super) index: usize,
    /// The IDs of all failed tasks so far.
    failed_tasks: BTreeSet<String>,
    /// The number of failures that no other service explains, by slot.
    failures: BTreeMap<String, usize>,
    /// Whether the latest progress shows a completed rollback.
    pub(super) is_rolled_back: bool,
    /// Whether its update has ended because of another service.
    pub(super) has_failed_dependency: bool,
}

impl<'b, 's> ServiceLine<'b, 's> {
    pub(super) fn new(board: &'b RefCell<Board<'s>>, index: usize) -> Self {
        Self {
            board,
            index,
            failed_tasks: BTreeSet::new(),
            failures: BTreeMap::new(),
            is_rolled_back: false,
            has_failed_dependency: false,
        }
    }

    pub(super) fn finish(&self) {
        self.board.borrow_mut().finish(self.index);
    }

    pub(super) fn has_new_failure(&self, progress: &Progress) -> bool {
        progress.failed.iter().any(|(_, task)| !self.failed_tasks.contains(task))
    }

    pub(super) fn note_activity(&self, progress: &Progress) {
        if progress.service.spec.task.rules() == Rules::Docker {
            return;
        }
        let activity = if progress.has_completed() {
            Activity::Completed
        } else if self.failed_tasks.is_empty() && starting_state(progress).is_some() {
            Activity::Starting
        } else {
            Activity::Other
        };
        self.board.borrow_mut().activities.insert(self.index, activity);
    }

    /// Fails if a slot has had too many failures.
    fn count_failures(&mut self, progress: &Progress) -> Result<(), Error> {
        let board = self.board.borrow();
        let limit = match progress.service.spec.task.rules() {
            Rules::Compose if board.services.len() > 1 => COMPOSE_FAILURES_MAX,
            Rules::Compose | Rules::Docker => FAILURES_MAX,
        };
        for (slot, task) in &progress.failed {
            if !self.failed_tasks.insert(task.clone()) || board.may_await_another(self.index) {
                continue;
            }
            let count = self.failures.entry(slot.clone()).or_default();
            *count += 1;
            if *count >= limit {
                let cause = progress.main_reason().unwrap_or_default();
                return Err(Error::Failed(format!("its tasks fail again and again: {cause}")));
            }
        }
        Ok(())
    }
}

/// The state of a task that is on its way to running. The error of a preparing task is an obstacle,
/// whereas that of a starting one is only the latest result of its health check.
fn starting_state(progress: &Progress) -> Option<TaskState> {
    let starting = progress.slots.iter().find(|slot| match slot.state {
        TaskState::Preparing => slot.reason.is_empty(),
        state => state == TaskState::Starting,
    });
    starting.map(|slot| slot.state)
}

impl ProgressDisplay for ServiceLine<'_, '_> {
    fn show(&mut self, progress: &Progress) -> Result<(), Error> {
        self.is_rolled_back = progress.convergence() == Convergence::RolledBack;
        let cause = progress.service.update_status.as_ref().and_then(|status| status.cause);
        self.has_failed_dependency = matches!(cause, Some(UpdateCause::DependencyFailed(_)));
        self.count_failures(progress)?;
        self.note_activity(progress);
        let name = &progress.service.spec.name;
        let mut line = format!("{name}: {} of {} tasks", progress.running(), progress.desired);
        if let Some(text) = progress.trial_or_rebalancing_line() {
            line = format!("{name}: {text}");
        } else if progress.service.stage().is_held() && !progress.update_message().is_empty() {
            line = format!("{name}: {}", progress.update_message());
        } else if let Some(reason) = progress.main_reason() {
            let has_restarted = progress.running() == progress.desired;
            line += &format!(", {}{reason}", if has_restarted { "restarted after: " } else { "" });
        } else if progress.service.stage().is_held() {
            line = format!("{name}: waiting for its turn");
        } else if progress.service.spec.task.rules() == Rules::Compose {
            if self.board.borrow().output.is_log() {
                // A log only gets the headline and obstacles, and not each step of each service.
                line.clear();
            } else if progress.has_completed() {
                line = format!("{name}: completed");
            } else if let Some(state) = starting_state(progress) {
                line += &format!(", {}", state.as_str());
            }
        }
        let mut board = self.board.borrow_mut();
        board.reported.insert(self.index);
        let service = &progress.service;
        let is_rolling_update =
            service.is_changing() && service.trial.is_none() && !progress.is_rolling_back();
        if is_rolling_update {
            board.rolling.insert(self.index);
        }
        if progress.awaits_promotion() {
            // `watch` returns next, and `finish` removes the entry in `lines`. This one stays.
            board.awaiting_promotion.insert(name.clone(), line);
        } else {
            board.set(self.index, line);
        }
        Ok(())
    }

    // The board only shows the line of a service, so these two methods drop their messages.
    fn announce_monitoring(&mut self, _: Duration) {}
    fn print(&mut self, _: &str) {}
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::dependency::Dependency;
    use types::stack::ComposeOptions;

    use super::*;
    use crate::commands::service::progress::{Slot, SlotStage};

    const DB: usize = 0;
    const WEB: usize = 1;
    const PROXY: usize = 2;

    /// Each of these services depends on the one before it.
    fn services(rules: Rules) -> Vec<(Service, Operation)> {
        let service = |index: usize| {
            let mut service = types::testing::service(index as u128);
            service.spec.name = index.to_string();
            Arc::make_mut(&mut service.spec.task).compose =
                (rules == Rules::Compose).then(ComposeOptions::default);
            service.spec.depends_on.extend(index.checked_sub(1).map(|previous| Dependency {
                service: previous.to_string(),
                ..Dependency::default()
            }));
            (service, Operation::Update)
        };
        [DB, WEB, PROXY].map(service).to_vec()
    }

    fn progress(service: &Service, stage: SlotStage, state: TaskState) -> Progress {
        Progress {
            service: service.clone(),
            desired: 1,
            running_stable_tasks: 0,
            slots: vec![Slot { stage, state, reason: String::new() }],
            failed: vec![],
            stopping_tasks: 0,
            silent_nodes: vec![],
        }
    }

    #[test]
    fn crashes_only_count_once_the_services_that_may_be_needed_have_started() {
        use TaskState::{Pending, Preparing, Ready, Running, Starting};
        for (rules, crashing, other, state, expected) in [
            (Rules::Compose, WEB, DB, Preparing, None),
            (Rules::Compose, WEB, DB, Starting, None),
            (Rules::Compose, WEB, DB, Running, Some(COMPOSE_FAILURES_MAX)),
            (Rules::Compose, WEB, DB, Pending, Some(COMPOSE_FAILURES_MAX)),
            (Rules::Compose, DB, PROXY, Starting, Some(COMPOSE_FAILURES_MAX)),
            (Rules::Docker, WEB, DB, Starting, Some(FAILURES_MAX)),
        ] {
            let services = services(rules);
            let quiet = true;
            let board = RefCell::new(Board::new(quiet, &services));
            let of_other = progress(&services[other].0, SlotStage::Progressing, state);
            ServiceLine::new(&board, other).show(&of_other).unwrap();
            let mut line = ServiceLine::new(&board, crashing);
            let mut crash = progress(&services[crashing].0, SlotStage::Progressing, Ready);
            let fatal = (1..100_usize).find(|number| {
                crash.failed = vec![("1".to_owned(), number.to_string())];
                // Several messages report the same failed task.
                line.show(&crash).and_then(|()| line.show(&crash)).is_err()
            });
            assert_eq!(fatal, expected, "{rules}: {crashing} crashes, {other} is {state:?}");
        }
    }
}
