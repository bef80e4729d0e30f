//! Waits until all services of a stack run, and shows their progress.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use futures::TryStreamExt as _;
use futures::stream::FuturesUnordered;
use types::change_plan::ObjectEffect;
use types::{ChangePlan, Service};

use super::failure::Failure;
use super::rm::DetachFlags;
use super::{all_services, is_service};
use crate::commands::service::progress::{Convergence, Progress};
use crate::commands::service::wait::{ProgressDisplay, ProgressOutput, watch};
use crate::commands::service::{Operation, image_copies, last_output};

const SERVICES_SHOWN_MAX: usize = 20;
/// Number of failed tasks in one slot at which the wait fails. A few failures are normal, because
/// programs often exit until their database responds.
const FAILURES_MAX: usize = 5;

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct WaitFlags {
    #[command(flatten)]
    detach: DetachFlags,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

impl WaitFlags {
    /// Waits until all tasks run, unless the user wants to return immediately.
    pub(super) async fn wait(
        self,
        connection: &Connection,
        stack: &str,
        plan: &ChangePlan,
        operation: Operation,
    ) -> Result<(), Error> {
        let unfinished = RefCell::default();
        let convergence = self.watch_services(connection, stack, plan, operation, &unfinished);
        let result = self.unless_detached(convergence, &format!("stack ps {stack}")).await;
        if matches!(result, Err(Error::Failed(_) | Error::Several(_))) {
            for service in unfinished.into_inner().iter().take(SERVICES_SHOWN_MAX) {
                last_output::print(connection, service, &mut None).await;
            }
        }
        result
    }

    /// Awaits `waiting` within the time limit, unless the user wants to return immediately. After a
    /// timeout or Ctrl-C, the error recommends `progress_command`.
    pub(super) async fn unless_detached(
        self,
        waiting: impl Future<Output = Result<(), Error>>,
        progress_command: &str,
    ) -> Result<(), Error> {
        if !self.detach.waits() {
            return Ok(());
        }
        tokio::select! {
            result = self.detach.timeout.limit(waiting, progress_command) => result,
            _ = tokio::signal::ctrl_c() => Err(Error::Interrupted(format!(
                "\nOperation continuing in background.\nUse `swarmctl {progress_command}` to check \
                 progress."
            ))),
        }
    }

    /// Leaves the services that have failed or do not run yet in `unfinished`.
    async fn watch_services(
        self,
        connection: &Connection,
        stack: &str,
        plan: &ChangePlan,
        operation: Operation,
        unfinished: &RefCell<Vec<Service>>,
    ) -> Result<(), Error> {
        let services_of_plan = plan.objects.iter().filter(|object| is_service(object));
        let effects: BTreeMap<&str, ObjectEffect> =
            services_of_plan.map(|object| (object.name.as_str(), object.effect)).collect();
        let mut pending = vec![];
        let mut images = vec![];
        for view in all_services(connection, stack).await? {
            let service = view.service;
            images.extend(service.spec.task.image_without_registry().cloned());
            // A job with a schedule has no tasks to wait for until its next time.
            if service.spec.schedule.is_some() {
                continue;
            }
            let service_operation = match effects.get(service.spec.name.as_str()) {
                Some(ObjectEffect::Keep) => Operation::Unchanged,
                Some(ObjectEffect::Update) => operation,
                // Even in a rollback of the stack, a created service has no spec to return to.
                Some(_) => Operation::Update,
                // The plan does not contain the service, so this command does not wait for it.
                None => continue,
            };
            unfinished.borrow_mut().push(service.clone());
            pending.push((service, service_operation));
        }
        let board = RefCell::new(Board::new(self.quiet, &pending));
        let watches = pending.iter().enumerate().map(|(index, (service, operation))| {
            let mut line = ServiceLine {
                board: &board,
                index,
                failures: BTreeMap::new(),
                is_rolled_back: false,
            };
            async move {
                let result = watch(connection, service, *operation, &mut line).await;
                let name = &service.spec.name;
                result.map_err(|error| Failure {
                    error: Error::Failed(format!("service {name}: {error}")),
                    is_rolled_back: line.is_rolled_back
                        && operation.for_service(service) == Operation::Update,
                })?;
                line.board.borrow_mut().finish(index);
                unfinished.borrow_mut().retain(|other| other.id != service.id);
                Ok::<(), Failure>(())
            }
        });
        // The first failure ends the wait, because dependent services would wait forever.
        let mut all_watches =
            std::pin::pin!(watches.collect::<FuturesUnordered<_>>().try_collect::<()>());
        // After each poll, the wait also ends if the remaining services need a `promote` command.
        let outcome = std::future::poll_fn(|context| {
            let result = all_watches.as_mut().poll(context);
            board.borrow_mut().show_once_all_reported();
            match result {
                Poll::Pending if board.borrow().only_awaits_promotion(&pending) => {
                    Poll::Ready(Ok(()))
                }
                result => result,
            }
        });
        if let Err(failure) = outcome.await {
            return Err(failure.with_remedy(connection, stack, plan).await);
        }
        // Images that no registry has must also reach a second node. The future is large.
        Box::pin(image_copies::wait(connection, images, self.quiet)).await
    }
}

struct Board {
    output: ProgressOutput,
    /// The lines of the services that do not run yet, by the index of the service.
    lines: BTreeMap<usize, String>,
    service_count: usize,
    /// The lines of the services whose update waits for a `promote` command, by service name.
    awaiting_promotion: BTreeMap<String, String>,
    /// The indexes of the services that are in a rolling update.
    rolling: BTreeSet<usize>,
    /// The indexes of the services whose first progress has arrived.
    reported: BTreeSet<usize>,
    is_shown: bool,
}

impl Board {
    fn new(quiet: bool, services: &[(Service, Operation)]) -> Self {
        let names = services.iter().map(|(service, _)| service.spec.name.clone());
        Self {
            output: ProgressOutput::new(quiet),
            lines: names.enumerate().collect(),
            service_count: services.len(),
            awaiting_promotion: BTreeMap::new(),
            rolling: BTreeSet::new(),
            reported: BTreeSet::new(),
            is_shown: false,
        }
    }

    /// Shows the board once all services have reported. Before that, its count of running services
    /// would be too low.
    fn show_once_all_reported(&mut self) {
        if !self.is_shown && self.service_count > 0 && self.reported.len() == self.service_count {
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
    fn only_awaits_promotion(&self, services: &[(Service, Operation)]) -> bool {
        let specs: Vec<_> = services.iter().map(|(service, _)| &service.spec).collect();
        let remaining = || self.lines.keys().map(|index| specs[*index]);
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

    fn show(&mut self) {
        if !self.is_shown {
            return;
        }
        let running = self.service_count - self.lines.len();
        let headline = format!("{running} of {} services run", self.service_count);
        let lines = self
            .lines
            .values()
            .chain(self.awaiting_promotion.values())
            .take(SERVICES_SHOWN_MAX)
            .map(|line| format!("  {line}"));
        self.output.show_lines(std::iter::once(headline).chain(lines).collect());
    }
}

struct ServiceLine<'b> {
    board: &'b RefCell<Board>,
    index: usize,
    /// The IDs of the failed tasks, by slot.
    failures: BTreeMap<String, BTreeSet<String>>,
    /// Whether the latest progress shows a completed rollback.
    is_rolled_back: bool,
}

impl ProgressDisplay for ServiceLine<'_> {
    fn show(&mut self, progress: &Progress) -> Result<(), Error> {
        self.is_rolled_back = progress.convergence() == Convergence::RolledBack;
        let reason = progress.main_reason();
        for (slot, task) in &progress.failed {
            let failed = self.failures.entry(slot.clone()).or_default();
            failed.insert(task.clone());
            if failed.len() >= FAILURES_MAX {
                let cause = reason.unwrap_or_default();
                let problem = format!("its tasks fail again and again: {cause}");
                return Err(Error::Failed(problem));
            }
        }
        let name = &progress.service.spec.name;
        let mut line = format!("{name}: {} of {} tasks", progress.running(), progress.desired);
        if let Some(text) = progress.trial_or_rebalancing_line() {
            line = format!("{name}: {text}");
        } else if let Some(reason) = reason {
            let has_restarted = progress.running() == progress.desired;
            line += &format!(", {}{reason}", if has_restarted { "restarted after: " } else { "" });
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
