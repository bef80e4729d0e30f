//! Waits for a service to converge and shows its progress.
//!
//! The progress goes to standard error, so that scripts can use standard output.
//!
//! The managers send the service with its tasks and their [`Verdict`], which this module prints. As
//! in Docker, the wait for a service that keeps crashing does not end.

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::wait_timeout::WaitTimeout;
use ctl_client::output;
use ctl_client::output::human::go_duration;
use types::deployment::progress::{Progress, Slot, SlotStage};
use types::deployment::verdict::{Cause, Goal, Verdict};
use types::stack::STACK_LABEL;
use types::update::UpdateState;
use types::{Service, ServiceSpec, TaskId};

use super::progress::{Report, Watch};
use super::{image_copies, last_output};
use crate::commands::backup::paths::print_new;

const SLOTS_SHOWN_MAX: usize = 20;
/// Maximum number of reasons below the first line of a summary.
const REASONS_SHOWN_MAX: usize = 3;
const WIDTH_DEFAULT: usize = 80;

/// Flags for waiting.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct WaitFlags {
    /// Exit immediately instead of waiting for the service to converge
    #[arg(short, long)]
    detach: bool,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    timeout: WaitTimeout,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Operation {
    /// An update. A rollback counts as failure.
    Update,
    /// A rollback to the previous spec.
    Rollback,
    /// A change of the number of replicas. It does not wait for an update that is in progress.
    Scale,
    /// A rebalancing, which moves tasks to nodes with fewer tasks.
    Rebalance,
    /// A run of a job.
    JobRun,
    /// The start of a stopped service, which continues its update or rollback.
    Start,
    /// The command has not changed the service, but an earlier update may still be in progress.
    Unchanged,
}

impl Operation {
    pub(crate) fn goal(self, service: &Service) -> Goal {
        match self {
            Self::Update | Self::Rebalance | Self::JobRun => Goal::Update,
            Self::Rollback | Self::Scale => Goal::OtherChange,
            Self::Unchanged => Goal::without_change(service),
            Self::Start if Goal::without_change(service) == Goal::Update => Goal::Update,
            Self::Start => Goal::OtherChange,
        }
    }
}

impl WaitFlags {
    /// Waits without progress output, and without a limit.
    pub(crate) fn silent() -> Self {
        Self { detach: false, quiet: true, timeout: WaitTimeout::default() }
    }

    /// Prints the paths that a command has added to the backups of a service, after it has waited.
    pub(super) async fn print_saved_paths(
        self,
        connection: &Connection,
        service: &Service,
        before: Option<&ServiceSpec>,
    ) {
        if !self.detach {
            let before = before.map(std::slice::from_ref).unwrap_or_default();
            print_new(connection, std::slice::from_ref(&service.spec), before).await;
        }
    }

    /// Waits until all tasks run the current spec and stay stable for the monitor period. If no
    /// registry has the image, also waits until a second node has it. `--detach` skips the wait.
    pub(crate) async fn wait(
        self,
        connection: &Connection,
        service: &Service,
        operation: Operation,
    ) -> Result<(), Error> {
        if let Some(stack) = service.spec.labels.get(STACK_LABEL).filter(|_| service.is_turned_off)
        {
            output::note(format!(
                "warning: service {} stays stopped until you run `swarmctl stack start {stack}`",
                service.spec.name
            ));
            return Ok(());
        }
        if self.detach {
            return Ok(());
        }
        if service.is_paused() && operation == Operation::Update {
            let name = &service.spec.name;
            output::note(format!(
                "the change of service {name} is stored, but does not resume its update"
            ));
        }
        let mut display = ProgressOutput::new(self.quiet);
        // A job with a schedule only starts at its next time, so there are no tasks to wait for.
        let runs_later = service.spec.schedule.is_some() && operation != Operation::JobRun;
        let completion = async {
            if !runs_later {
                Box::pin(watch(connection, service, operation, &mut display)).await?;
            }
            let images = Vec::from_iter(service.spec.task.image_without_registry().cloned());
            Box::pin(image_copies::wait(connection, images, self.quiet)).await
        };
        let progress_command = format!("service ps {}", service.spec.name);
        let result = tokio::select! {
            result = self.timeout.limit(completion, &progress_command) => result,
            _ = tokio::signal::ctrl_c() => return Err(Error::Interrupted(format!(
                "\nOperation continuing in background.\nUse `swarmctl {progress_command}` to check \
                 progress."
            ))),
        };
        if result.is_err() {
            last_output::print(connection, service, &mut display.explained).await;
        }
        result
    }
}

/// Watches a service until all of its tasks run the current spec, or until this cannot be expected.
async fn watch(
    connection: &Connection,
    service: &Service,
    operation: Operation,
    display: &mut ProgressOutput,
) -> Result<(), Error> {
    let name = &service.spec.name;
    let mut watch = Watch::start(connection, &[(service.clone(), operation.goal(service))]).await?;
    let mut was_monitored = false;
    let mut has_noted_crashes = false;
    loop {
        let reports = watch.next().await.map_err(|error| match error {
            Error::Connect(reason) => connection_lost(name, &reason),
            other => other,
        })?;
        let Some(Some(report)) = reports.services.first() else {
            return Err(Error::Failed(format!("service {name} was removed")));
        };
        display.show(report);
        if report.has_failed_task {
            display.note_failure(connection, service).await;
        }
        if let Some(result) = early_result(report, operation) {
            return result;
        }
        // Only `early_result` ends a rebalancing, or scaling during a trial or a paused update.
        let present = &report.progress.service;
        let is_update_held = present.trial.is_some() || present.is_paused();
        if operation == Operation::Rebalance || (operation == Operation::Scale && is_update_held) {
            continue;
        }
        let is_monitored = report.verdict == Verdict::Monitored && report.progress.ended() == 0;
        if !std::mem::replace(&mut was_monitored, is_monitored) && is_monitored {
            display.announce_monitoring(present.spec.update_config.monitor);
        }
        match report.verdict {
            Verdict::Failed(Cause::Crashing) if !has_noted_crashes => {
                has_noted_crashes = true;
                display.print(&format!(
                    "warning: service {name} has failed, because its tasks crash again and again; \
                     the swarm keeps trying, and Ctrl-C only ends this wait"
                ));
            }
            Verdict::Progressing | Verdict::Monitored | Verdict::Failed(Cause::Crashing) => {}
            // A trial that waits for `service promote` has gone as far as this command can take it.
            Verdict::AwaitsPromotion => return Ok(()),
            Verdict::Succeeded => {
                warn_of_silent_nodes(report);
                display.print(&success(report, operation));
                return Ok(());
            }
            Verdict::Failed(cause) => {
                if cause == Cause::Paused && present.trial.is_none() {
                    display.print(&remedy_for_pause(present));
                }
                return Err(Box::pin(failure(connection, report, cause, operation)).await);
            }
        }
    }
}

/// The result of an operation that is no deployment, and ends regardless of the verdict.
fn early_result(report: &Report, operation: Operation) -> Option<Result<(), Error>> {
    let progress = &report.progress;
    let service = &progress.service;
    match operation {
        Operation::Rebalance if service.rebalancing.is_active() => None,
        Operation::Rebalance if service.rebalancing.error.is_empty() => Some(Ok(())),
        Operation::Rebalance => Some(Err(Error::Failed(format!(
            "rebalancing of service {} stopped: {}",
            service.spec.name, service.rebalancing.error
        )))),
        Operation::Scale => {
            // An update can last long, so scaling only waits for the number of running tasks. That
            // does not apply once a trial (a canary or blue-green update) has its result.
            let has_decided_trial = service.trial.is_some_and(|trial| !trial.is_open());
            let is_deploying = service.is_changing() && !has_decided_trial;
            let is_scaled =
                report.running_stable_tasks == progress.desired && progress.stopping_tasks == 0;
            (is_deploying && is_scaled).then(|| {
                warn_of_silent_nodes(report);
                Ok(())
            })
        }
        _ => None,
    }
}

pub(crate) fn warn_of_silent_nodes(report: &Report) {
    let name = &report.progress.service.spec.name;
    for node in &report.silent_nodes {
        output::note(format_args!(
            "warning: a removed task of service {name} may still run on node {node}, which does \
             not answer"
        ));
    }
}

fn connection_lost(name: &str, reason: &str) -> Error {
    Error::Connect(format!(
        "lost connection while waiting for service {name}: {reason}; the update continues; use \
         `swarmctl service ps {name}` to check progress"
    ))
}

/// The last line of a wait that has succeeded.
fn success(report: &Report, operation: Operation) -> String {
    let Progress { service, desired, .. } = &report.progress;
    let name = &service.spec.name;
    let ended = report.progress.ended();
    if ended > 0 {
        format!("{ended} of {desired} tasks of service {name} have completed")
    } else if service.update_state() != Some(UpdateState::RollbackCompleted) {
        format!("verify: Service {name} converged")
    } else if operation == Operation::Scale {
        // The number of replicas survives the rollback of an update.
        format!("warning: {}", report.update_message())
    } else {
        format!("rollback: Service {name} rolled back to its previous spec")
    }
}

/// The error of a command whose service has failed.
pub(crate) async fn failure(
    connection: &Connection,
    report: &Report,
    cause: Cause,
    operation: Operation,
) -> Error {
    warn_of_silent_nodes(report);
    let progress = &report.progress;
    let name = &progress.service.spec.name;
    // Scripts for Docker may read its message, which has the ID of the failed task.
    let message = if cause == Cause::Paused && progress.service.spec.application().is_some() {
        last_output::update_message(connection, &progress.service).await
    } else {
        report.update_message().to_owned()
    };
    Error::Failed(match cause {
        Cause::RolledBack => return last_output::rolled_back(connection, &progress.service).await,
        Cause::Removed => format!("service {name} was removed"),
        Cause::Crashing => {
            let reason = progress.main_reason().unwrap_or("they exit with code 0");
            format!("its tasks fail again and again: {reason}")
        }
        Cause::Ended => format!(
            "{} of {} tasks of service {name} ended and will not be restarted: {}",
            progress.ended(),
            progress.desired,
            progress.main_reason().unwrap_or_default()
        ),
        Cause::Paused if progress.service.trial.is_some() => format!(
            "{message}; the stable tasks receive all connections: run `{}`, or resume with \
             `swarmctl service promote {name}`",
            progress.service.spec.rollback_command()
        ),
        Cause::Paused if operation == Operation::Rollback => {
            format!("service rollback paused: {message}")
        }
        Cause::Paused => format!("service update paused: {message}"),
    })
}

fn remedy_for_pause(service: &Service) -> String {
    let name = &service.spec.name;
    if let Some(remedy) = findings::services::blocked_remedy(service) {
        format!("To continue, {remedy}.")
    } else if service.update_state() == Some(UpdateState::RollbackPaused) {
        // Another plain rollback would bring back the version that this one removes.
        format!("Repair the cause and run `swarmctl service update --force {name}`.")
    } else {
        format!("Repair the cause and update again, or run `{}`.", service.spec.rollback_command())
    }
}

/// Progress output: redrawn on a terminal, line by line otherwise.
pub(crate) struct ProgressOutput {
    kind: DisplayKind,
    /// Number of lines to overwrite.
    drawn: usize,
    /// On a terminal, the lines on the screen. Otherwise, the latest headline, followed by all
    /// other lines that were ever printed.
    printed: Vec<String>,
    /// The failed task whose output was printed last.
    explained: Option<TaskId>,
    has_noted_failure: bool,
}

#[derive(PartialEq, Eq)]
enum DisplayKind {
    Silent,
    Plain,
    Terminal,
}

impl ProgressOutput {
    pub(crate) fn new(quiet: bool) -> Self {
        let kind = if quiet {
            DisplayKind::Silent
        } else if std::io::stderr().is_terminal() {
            DisplayKind::Terminal
        } else {
            DisplayKind::Plain
        };
        Self { kind, drawn: 0, printed: vec![], explained: None, has_noted_failure: false }
    }

    /// Whether lines stay in the output after they are outdated.
    pub(crate) fn is_log(&self) -> bool {
        self.kind == DisplayKind::Plain
    }

    /// Replaces the lines on a terminal, and prints only new ones otherwise.
    pub(crate) fn show_lines(&mut self, lines: Vec<String>) {
        match self.kind {
            DisplayKind::Silent => {}
            DisplayKind::Plain => self.print_changes(lines),
            DisplayKind::Terminal => self.draw(&lines),
        }
    }

    /// Prints the first line if it has changed, and each of the other lines only once.
    fn print_changes(&mut self, lines: Vec<String>) {
        let mut lines = lines.into_iter();
        if let Some(headline) = lines.next() {
            if self.printed.first() != Some(&headline) {
                output::note(&headline);
            }
            match self.printed.first_mut() {
                Some(previous) => *previous = headline,
                None => self.printed.push(headline),
            }
        }
        for line in lines {
            if !self.printed.contains(&line) {
                output::note(&line);
                self.printed.push(line);
            }
        }
    }

    fn draw(&mut self, lines: &[String]) {
        if self.printed == lines {
            return;
        }
        let width = terminal_size::terminal_size_of(std::io::stderr())
            .map_or(WIDTH_DEFAULT, |(width, _)| usize::from(width.0));
        let text: String =
            lines.iter().map(|line| output::wrap(&types::escape::value(line), width)).collect();
        let wrapped: Vec<String> =
            text.lines().take(2 * SLOTS_SHOWN_MAX).map(str::to_owned).collect();
        output::redraw(output::Stream::Stderr, self.drawn, &wrapped, width);
        self.drawn = wrapped.len();
        self.printed = lines.to_vec();
    }

    fn show(&mut self, report: &Report) {
        let progress = &report.progress;
        let mut lines = summary(report);
        let has_few_slots =
            progress.slots.len() <= SLOTS_SHOWN_MAX && progress.desired <= SLOTS_SHOWN_MAX;
        let shows_slots = has_few_slots && report.trial_or_rebalancing_line().is_none();
        if self.kind == DisplayKind::Terminal && shows_slots {
            // A line for each slot replaces the reasons below the headline.
            lines.truncate(1);
            lines.extend(slot_lines(progress));
        }
        self.show_lines(lines);
    }

    /// Announces that all tasks run, and must now stay stable for this period.
    fn announce_monitoring(&mut self, monitor: Duration) {
        if !monitor.is_zero() {
            let monitor = go_duration(monitor);
            self.print(&format!("verify: Waiting {monitor} to verify that tasks are stable..."));
        }
    }

    /// The wait for a service that keeps crashing never ends, so its first failure is explained.
    async fn note_failure(&mut self, connection: &Connection, service: &Service) {
        if self.kind != DisplayKind::Silent && !std::mem::replace(&mut self.has_noted_failure, true)
        {
            last_output::print(connection, service, &mut self.explained).await;
            if self.explained.is_some() {
                self.drawn = 0;
            }
        }
    }

    fn print(&mut self, line: &str) {
        if self.kind != DisplayKind::Silent {
            output::note(line);
            self.drawn = 0;
        }
    }
}

/// The number of running tasks, and reasons why others are not running.
fn summary(report: &Report) -> Vec<String> {
    let progress = &report.progress;
    let remark = match progress.running_old() {
        0 => report.longer_watch_remark().unwrap_or_default().to_owned(),
        count => format!(", {count} old still running"),
    };
    let desired = progress.desired;
    let headline = if let Some(text) = report.trial_or_rebalancing_line() {
        text
    } else if progress.service.spec.mode.is_job() {
        let ended = progress.ended();
        format!("job progress: {ended} out of {desired} tasks have ended")
    } else if report.is_rolling_back() {
        format!("rolling back: {} out of {desired} tasks{remark}", progress.running())
    } else {
        format!("overall progress: {} out of {desired} tasks{remark}", progress.running())
    };
    let mut lines = vec![match progress.stopping_tasks {
        0 => headline,
        count => format!("{headline}, {count} stopping"),
    }];
    if progress.reasons().is_empty() && progress.service.open_trial().is_none() {
        lines.extend(report.update_remark().map(|remark| format!("  {remark}")));
    }
    let reasons = progress.reasons().into_iter().take(REASONS_SHOWN_MAX);
    lines.extend(reasons.map(|(stage, reason)| format!("  {}", labeled(stage, reason))));
    lines
}

fn labeled(stage: SlotStage, reason: &str) -> String {
    match stage {
        SlotStage::Running => format!("restarted after: {reason}"),
        SlotStage::Progressing => format!("waiting: {reason}"),
        SlotStage::Ended => format!("ended: {reason}"),
    }
}

fn slot_lines(progress: &Progress) -> Vec<String> {
    let count = progress.desired.max(progress.slots.len());
    let line = |index: usize| {
        let (state, reason) = match progress.slots.get(index) {
            Some(Slot { state, reason, .. }) if reason.is_empty() => {
                (state.as_str(), String::new())
            }
            Some(Slot { state, reason, stage: SlotStage::Running, .. }) => {
                (state.as_str(), labeled(SlotStage::Running, reason))
            }
            Some(Slot { state, reason, .. }) => (state.as_str(), reason.clone()),
            None => ("new", String::new()),
        };
        let line = format!("{}/{count}: {state:<10} {reason}", index + 1);
        line.trim_end().to_owned()
    };
    (0..count).map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remedy_for_a_service_of_an_application_is_the_rollback_of_its_stack() {
        let mut web = types::testing::service(1);
        web.spec.labels.insert(types::stack::STACK_LABEL.to_owned(), "shop".to_owned());
        assert!(remedy_for_pause(&web).ends_with("`swarmctl service rollback web`."));
        std::sync::Arc::make_mut(&mut web.spec.task).compose.get_or_insert_default();
        assert!(remedy_for_pause(&web).ends_with("`swarmctl rollback shop`."));
    }
}
