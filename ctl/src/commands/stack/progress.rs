//! Waits until all services of a stack run, and shows their progress.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::task::Poll;
use std::time::Duration;

use clap::Args;
use futures::TryStreamExt as _;
use futures::stream::FuturesUnordered;
use types::change_plan::ObjectEffect;
use types::{ChangePlan, Service};

use super::rm::DetachFlags;
use super::{is_service, services};
use crate::commands::service::progress::Progress;
use crate::commands::service::wait::{Display, ProgressOutput, watch};
use crate::commands::service::{Operation, image_copies};
use crate::connection::connect::Connection;
use crate::error::Error;

/// Maximum number of services that are shown individually.
const SERVICES_SHOWN_MAX: usize = 20;
/// Number of tasks that may fail one after the other in a slot. Programs often end until their
/// database responds.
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
        let watch = self.watch_all(connection, stack, plan, operation);
        self.wait_for(watch, &format!("stack ps {stack}")).await
    }

    /// Waits for a part of the operation within the time limit, unless the user wants to return
    /// immediately. `check` is the command that shows its progress.
    pub(super) async fn wait_for(
        self,
        watch: impl Future<Output = Result<(), Error>>,
        check: &str,
    ) -> Result<(), Error> {
        if !self.detach.waits() {
            return Ok(());
        }
        tokio::select! {
            result = self.detach.timeout.limit(watch, check) => result,
            _ = tokio::signal::ctrl_c() => Err(Error::Interrupted(format!(
                "\nOperation continuing in background.\nUse `swarmctl {check}` to check progress."
            ))),
        }
    }

    async fn watch_all(
        self,
        connection: &Connection,
        stack: &str,
        plan: &ChangePlan,
        operation: Operation,
    ) -> Result<(), Error> {
        let services_of_plan = plan.objects.iter().filter(|object| is_service(object));
        let effects: BTreeMap<&str, ObjectEffect> =
            services_of_plan.map(|object| (object.name.as_str(), object.effect)).collect();
        let mut pending = vec![];
        let mut images = vec![];
        for view in services(connection, stack, vec![]).await? {
            let service = view.service;
            images.extend(service.spec.task.image_without_registry().cloned());
            match effects.get(service.spec.name.as_str()) {
                // A job with a schedule runs later.
                _ if service.spec.schedule.is_some() => {}
                Some(ObjectEffect::Keep) => pending.push((service, Operation::Unchanged)),
                Some(ObjectEffect::Update) => pending.push((service, operation)),
                Some(_) => pending.push((service, Operation::Update)),
                // The service belongs to an earlier deployment.
                None => {}
            }
        }
        let board = RefCell::new(Board::new(self.quiet, &pending));
        let watches = pending.iter().enumerate().map(|(index, (service, operation))| {
            let mut line = Line { board: &board, index, failures: BTreeMap::new() };
            async move {
                let result = watch(connection, service, *operation, &mut line).await;
                let name = &service.spec.name;
                result.map_err(|error| Error::Failed(format!("service {name}: {error}")))?;
                line.board.borrow_mut().finish(index);
                Ok(())
            }
        });
        // The first failure ends the wait, because dependent services would wait forever.
        let watches: FuturesUnordered<_> = watches.collect();
        let mut watches = std::pin::pin!(watches.try_collect::<()>());
        let watched = std::future::poll_fn(|context| {
            let result = watches.as_mut().poll(context);
            board.borrow_mut().start();
            match result {
                Poll::Pending if board.borrow().is_held(&pending) => Poll::Ready(Ok(())),
                result => result,
            }
        });
        let Err(error) = watched.await else {
            return Box::pin(image_copies::wait(connection, images, self.quiet)).await;
        };
        let mut objects = plan.objects.iter();
        let way_back = if objects.all(|object| object.effect == ObjectEffect::Create) {
            format!("remove them with `swarmctl stack rm {stack}`")
        } else {
            format!("return to the last one that worked with `swarmctl stack rollback {stack}`")
        };
        let way_back = Error::Failed(format!("the deployment is incomplete: {way_back}"));
        Err(Error::Several(vec![error, way_back]))
    }
}

/// The progress of all services.
struct Board {
    output: ProgressOutput,
    /// The lines of the services that do not run yet, by the index of the service.
    lines: BTreeMap<usize, String>,
    count: usize,
    /// Names of the services that wait for a promotion, with their lines.
    held: BTreeMap<String, String>,
    /// The services that are in a rolling update.
    rolling: BTreeSet<usize>,
    /// The services whose state has arrived.
    known: BTreeSet<usize>,
    is_shown: bool,
}

impl Board {
    fn new(quiet: bool, services: &[(Service, Operation)]) -> Self {
        let names = services.iter().map(|(service, _)| service.spec.name.clone());
        Self {
            output: ProgressOutput::new(quiet),
            lines: names.enumerate().collect(),
            count: services.len(),
            held: BTreeMap::new(),
            rolling: BTreeSet::new(),
            known: BTreeSet::new(),
            is_shown: false,
        }
    }

    /// Shows the board once the state of all services is known. Earlier, it would not count all
    /// services that run.
    fn start(&mut self) {
        if !self.is_shown && self.count > 0 && self.known.len() == self.count {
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

    /// Whether all remaining services restart with one that waits for a promotion, and so wait too.
    fn is_held(&self, services: &[(Service, Operation)]) -> bool {
        let remaining = || self.lines.keys().map(|index| &services[*index].0.spec);
        let is_open = |name: &String| {
            self.held.contains_key(name) || remaining().any(|service| service.name == *name)
        };
        self.lines.keys().all(|index| self.rolling.contains(index))
            && remaining().all(|spec| {
                spec.depends_on
                    .iter()
                    .any(|dependency| dependency.restart && is_open(&dependency.service))
            })
    }

    fn show(&mut self) {
        if !self.is_shown {
            return;
        }
        let running = self.count - self.lines.len();
        let sum = format!("{running} of {} services run", self.count);
        let lines = self
            .lines
            .values()
            .chain(self.held.values())
            .take(SERVICES_SHOWN_MAX)
            .map(|line| format!("  {line}"));
        self.output.show_lines(std::iter::once(sum).chain(lines).collect());
    }
}

/// The progress of one service.
struct Line<'b> {
    board: &'b RefCell<Board>,
    index: usize,
    /// Failed tasks by slot.
    failures: BTreeMap<String, BTreeSet<String>>,
}

impl Display for Line<'_> {
    fn show(&mut self, progress: &Progress) -> Result<(), Error> {
        let reasons = progress.reasons();
        let reason = reasons.first().map_or("", |(_, reason)| reason);
        for (slot, task) in &progress.failed {
            let failed = self.failures.entry(slot.clone()).or_default();
            failed.insert(task.clone());
            if failed.len() >= FAILURES_MAX {
                let problem = format!("its tasks fail again and again: {reason}");
                return Err(Error::Failed(problem));
            }
        }
        let name = &progress.service.spec.name;
        let mut line = format!("{name}: {} of {} tasks", progress.running(), progress.desired);
        if let Some(text) = progress.trial_or_move() {
            line = format!("{name}: {text}");
        } else if !reason.is_empty() {
            line += &format!(", {reason}");
        }
        let mut board = self.board.borrow_mut();
        board.known.insert(self.index);
        if progress.service.is_changing()
            && progress.service.trial.is_none()
            && !progress.is_rolling_back()
        {
            board.rolling.insert(self.index);
        }
        if progress.awaits_promotion() {
            board.held.insert(name.clone(), line);
        } else {
            board.set(self.index, line);
        }
        Ok(())
    }

    fn verify(&mut self, _: Duration) {}

    fn print(&mut self, _: &str) {}
}
