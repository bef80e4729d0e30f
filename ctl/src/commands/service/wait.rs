//! Waits for a service to converge and shows its progress.
//!
//! The progress goes to standard error, so that scripts can use standard output.
//!
//! The manager streams the service with its tasks. Each message yields a [`Convergence`].
//! `Converged`, `Paused` and `RolledBack` end the wait at once. `Stable` and `Ended` end it after
//! they have lasted for the monitor period, which starts again after each `Progressing`. No wait
//! succeeds while the tasks of removed slots are stopping, because they may still write to volumes.
//!
//! ```text
//! 1 of 2 tasks run   Progressing
//! 2 of 2 tasks run   Stable        the monitor period starts
//! 1 of 2 tasks run   Progressing   a task has failed
//! 2 of 2 tasks run   Stable        the period starts again, and the command succeeds at its end
//! ```

use std::io::IsTerminal as _;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::wait_timeout::WaitTimeout;
use ctl_client::output;
use ctl_client::output::human::go_duration;
use proto::control::WatchServiceRequest;
use tokio::time::Instant;
use types::deployment::Outcome;
use types::update::UpdateState;
use types::{Service, TaskId};

use super::progress::{Convergence, Progress, Slot, SlotStage};
use super::{image_copies, last_output};

const SLOTS_SHOWN_MAX: usize = 20;
/// Maximum number of reasons below the first line of a summary.
const REASONS_SHOWN_MAX: usize = 3;
const WIDTH_DEFAULT: usize = 80;
/// Time for which a command waits for the leader to store the result of its deployment.
const RESULT_WAIT: Duration = Duration::from_secs(1);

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
    /// The command has not changed the service, but an earlier update may still be in progress.
    Unchanged,
}

impl Operation {
    /// Treats `Unchanged` as `Update` while an earlier update is still being deployed, so that a
    /// rollback to the previous spec (the fallback) also fails this command.
    pub(crate) fn for_service(self, service: &Service) -> Self {
        let is_deploying = service.fallback().is_some()
            && matches!(service.update_state(), None | Some(UpdateState::Updating));
        match self {
            Self::Unchanged if is_deploying => Self::Update,
            _ => self,
        }
    }
}

impl WaitFlags {
    /// Waits until all tasks run the current spec and stay stable for the monitor period. If no
    /// registry has the image, also waits until a second node has it. `--detach` skips the wait.
    pub(crate) async fn wait(
        self,
        connection: &Connection,
        service: &Service,
        operation: Operation,
    ) -> Result<(), Error> {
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

/// Shows the progress of a service. An error ends the watch.
pub(crate) trait ProgressDisplay {
    fn show(&mut self, progress: &Progress) -> Result<(), Error>;
    /// Announces that all tasks run, and must now stay stable for this period.
    fn announce_monitoring(&mut self, monitor: Duration);
    fn print(&mut self, line: &str);
    /// Is called while a task has failed. The wait continues, because it may be restarted.
    async fn note_failure(&mut self, _connection: &Connection, _service: &Service) {}
}

/// A period in which a service has stayed `Stable`, or has stayed `Ended`.
struct Steady {
    since: Instant,
    convergence: Convergence,
    progress: Progress,
}

/// Waits until the state has lasted long enough. While tasks still stop, this never returns.
async fn period_end(steady: Option<&Steady>, monitor: Duration) -> &Steady {
    let settled = steady.filter(|steady| steady.progress.stopping_tasks == 0);
    let Some(steady) = settled else { return std::future::pending().await };
    let period = time_to_result(&steady.progress, monitor);
    tokio::time::sleep(period.saturating_sub(steady.since.elapsed())).await;
    steady
}

/// Watches a service until all of its tasks run the current spec, or until this cannot be expected.
pub(crate) async fn watch(
    connection: &Connection,
    service: &Service,
    operation: Operation,
    display: &mut impl ProgressDisplay,
) -> Result<(), Error> {
    let name = &service.spec.name;
    let operation = operation.for_service(service);
    let request = WatchServiceRequest { key: service.id.to_string() };
    let mut views = connection.control().watch_service(request).await?;
    let monitor = match operation {
        Operation::Rollback => service.spec.rollback_config.monitor,
        _ => service.spec.update_config.monitor,
    };
    let mut steady: Option<Steady> = None;
    // A service that has been running all along, or has completed earlier, needs no monitoring.
    let mut was_always_stable = operation == Operation::Unchanged;
    loop {
        let message = tokio::select! {
            message = views.message() => message,
            steady = period_end(steady.as_ref(), monitor) => {
                return finish(steady.convergence, &steady.progress, operation, display);
            }
        };
        let view = message
            .map_err(|status| connection_lost(name, &Error::from(status)))?
            .ok_or_else(|| connection_lost(name, &"the daemon ended the stream"))?;
        let Some(progress) = Progress::read(view)? else {
            return Err(Error::Failed(format!("service {name} was removed")));
        };
        // The message shows the service as it was before the change of this command.
        if progress.service.meta.version < service.meta.version {
            continue;
        }
        display.show(&progress)?;
        if !progress.failed.is_empty() {
            display.note_failure(connection, service).await;
        }
        if let Some(result) = early_result(&progress, operation) {
            return result;
        }
        // Only `early_result` ends a rebalancing, or scaling during a trial or a paused update.
        let is_update_held = progress.service.trial.is_some() || progress.service.is_paused();
        if operation == Operation::Rebalance || (operation == Operation::Scale && is_update_held) {
            continue;
        }
        let convergence = progress.convergence();
        was_always_stable &= progress.has_completed()
            || (convergence == Convergence::Stable && progress.failed.is_empty());
        // No desired tasks can mean that those of a new global service do not exist yet.
        if was_always_stable && progress.desired > 0 && progress.stopping_tasks == 0 {
            return finish(convergence, &progress, operation, display);
        }
        match convergence {
            Convergence::Progressing => steady = None,
            Convergence::Converged | Convergence::RolledBack if progress.stopping_tasks > 0 => {
                steady = None
            }
            Convergence::Stable | Convergence::Ended => match &mut steady {
                Some(steady) if steady.convergence == convergence => steady.progress = progress,
                Some(_) | None => {
                    if convergence == Convergence::Stable {
                        display.announce_monitoring(monitor);
                    }
                    steady = Some(Steady { since: Instant::now(), convergence, progress });
                }
            },
            Convergence::RolledBack if operation == Operation::Update => {
                return Err(Box::pin(last_output::rolled_back(connection, &progress.service)).await);
            }
            Convergence::Converged | Convergence::Paused | Convergence::RolledBack => {
                return finish(convergence, &progress, operation, display);
            }
        }
    }
}

/// The time for which a service must stay as it is. While the leader has not stored the outcome of
/// the deployment, the time is longer, so that `service history` shows it once the command ends.
fn time_to_result(progress: &Progress, monitor: Duration) -> Duration {
    let outcome = progress.service.rollout.map(|rollout| rollout.outcome);
    match outcome {
        Some(Outcome::Unfinished) => progress.stable_period(monitor) + RESULT_WAIT,
        Some(_) | None => progress.stable_period(monitor),
    }
}

/// The result of an operation that ends before, or regardless of, the convergence of its service.
fn early_result(progress: &Progress, operation: Operation) -> Option<Result<(), Error>> {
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
                progress.running_stable_tasks == progress.desired && progress.stopping_tasks == 0;
            (is_deploying && is_scaled).then(|| {
                warn_of_silent_nodes(progress);
                Ok(())
            })
        }
        // A trial that waits for `service promote` has gone as far as this command can take it.
        _ => progress.awaits_promotion().then_some(Ok(())),
    }
}

fn warn_of_silent_nodes(progress: &Progress) {
    let name = &progress.service.spec.name;
    for node in &progress.silent_nodes {
        output::note(format_args!(
            "warning: a removed task of service {name} may still run on node {node}, which does \
             not answer"
        ));
    }
}

fn connection_lost(name: &str, reason: &dyn std::fmt::Display) -> Error {
    Error::Connect(format!(
        "lost connection while waiting for service {name}: {reason}; the update continues; use \
         `swarmctl service ps {name}` to check progress"
    ))
}

/// Converts the final state, which is never `Progressing`, to the result of the command.
fn finish(
    convergence: Convergence,
    progress: &Progress,
    operation: Operation,
    display: &mut impl ProgressDisplay,
) -> Result<(), Error> {
    let name = &progress.service.spec.name;
    warn_of_silent_nodes(progress);
    match convergence {
        Convergence::Progressing | Convergence::Stable | Convergence::Converged => {
            display.print(&format!("verify: Service {name} converged"));
            Ok(())
        }
        Convergence::Ended if progress.completed_successfully() => {
            let ended = progress.ended();
            let desired = progress.desired;
            display.print(&format!("{ended} of {desired} tasks of service {name} have completed"));
            Ok(())
        }
        Convergence::Ended => {
            let reason = progress.main_reason().unwrap_or_default();
            Err(Error::Failed(format!(
                "{} of {} tasks of service {name} ended and will not be restarted: {reason}",
                progress.ended(),
                progress.desired
            )))
        }
        Convergence::Paused if progress.service.trial.is_some() => Err(Error::Failed(format!(
            "{}; the stable tasks receive all connections: run `swarmctl service rollback {name}`, \
             or resume with `swarmctl service promote {name}`",
            progress.update_message()
        ))),
        Convergence::Paused => {
            let action = match operation {
                Operation::Rollback => "rollback",
                _ => "update",
            };
            let message = progress.update_message();
            display.print(&remedy_for_pause(&progress.service));
            Err(Error::Failed(format!("service {action} paused: {message}")))
        }
        Convergence::RolledBack => match operation {
            Operation::Rollback | Operation::Unchanged => {
                display
                    .print(&format!("rollback: Service {name} rolled back to its previous spec"));
                Ok(())
            }
            // The number of replicas survives the rollback of an update.
            Operation::Scale => {
                display.print(&format!("warning: {}", progress.update_message()));
                Ok(())
            }
            Operation::Update | Operation::Rebalance | Operation::JobRun => {
                Err(Error::Failed(format!("service rolled back: {}", progress.update_message())))
            }
        },
    }
}

fn remedy_for_pause(service: &Service) -> String {
    let name = &service.spec.name;
    if let Some(remedy) = findings::services::blocked_remedy(service) {
        let repair = service.fallback().map(|_| {
            format!(
                " To change the version that runs, first run `swarmctl service rollback {name}`."
            )
        });
        format!("To continue, {remedy}.{}", repair.unwrap_or_default())
    } else if service.update_state() == Some(UpdateState::RollbackPaused) {
        // Another plain rollback would bring back the version that this one removes.
        format!("Repair the cause and run `swarmctl service update --force {name}`.")
    } else {
        format!("Repair the cause and update again, or run `swarmctl service rollback {name}`.")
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
}

impl ProgressDisplay for ProgressOutput {
    fn show(&mut self, progress: &Progress) -> Result<(), Error> {
        let mut lines = summary(progress);
        let has_few_slots =
            progress.slots.len() <= SLOTS_SHOWN_MAX && progress.desired <= SLOTS_SHOWN_MAX;
        let shows_slots = has_few_slots && progress.trial_or_rebalancing_line().is_none();
        if self.kind == DisplayKind::Terminal && shows_slots {
            // A line for each slot replaces the reasons below the headline.
            lines.truncate(1);
            lines.extend(slot_lines(progress));
        }
        self.show_lines(lines);
        Ok(())
    }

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
fn summary(progress: &Progress) -> Vec<String> {
    let desired = progress.desired;
    let headline = if let Some(text) = progress.trial_or_rebalancing_line() {
        text
    } else if progress.service.spec.mode.is_job() {
        let ended = progress.ended();
        format!("job progress: {ended} out of {desired} tasks have ended")
    } else if progress.is_rolling_back() {
        format!("rolling back: {} out of {desired} tasks", progress.running())
    } else {
        format!("overall progress: {} out of {desired} tasks", progress.running())
    };
    let mut lines = vec![match progress.stopping_tasks {
        0 => headline,
        count => format!("{headline}, {count} stopping"),
    }];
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
            Some(Slot { state, reason, stage: SlotStage::Running }) => {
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
