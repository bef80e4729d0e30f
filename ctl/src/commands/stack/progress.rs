//! Waits until all services of a stack run, and shows their progress.
//!
//! Each service has its own watch, and the first one that fails ends the wait. Under Compose's
//! rules, a service that runs is followed until the others run too: a migration looks like a server
//! until it ends, and its failure would leave the services that depend on it waiting forever.

mod board;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::task::Poll;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::wait_timeout::WaitTimeout;
use futures::TryStreamExt as _;
use futures::stream::FuturesUnordered;
use proto::control::WatchServiceRequest;
use types::change_plan::ObjectEffect;
use types::deployment::Stage;
use types::stack::Rules;
use types::{ChangePlan, Service};

use self::board::{Board, SERVICES_SHOWN_MAX, ServiceLine};
use super::failure::{Failure, RollbackCommand, with_present_state};
use super::is_service;
use super::read_ahead::{ReadAhead, Unchanged};
use super::rm::DetachFlags;
use crate::commands::service::progress::Progress;
use crate::commands::service::wait::{ProgressDisplay as _, watch};
use crate::commands::service::{Operation, image_copies, last_output};

/// Maximum number of services that are followed while they run. Each needs one of the 128 streams
/// that a manager allows on a connection.
const FOLLOWED_MAX: usize = 100;
/// Time for which a service leaves it to its failed dependency to end the wait with the cause.
const CAUSE_WAIT: Duration = Duration::from_secs(10);

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct WaitFlags {
    #[command(flatten)]
    detach: DetachFlags,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
    #[arg(skip)]
    rollback: RollbackCommand,
}

impl WaitFlags {
    /// The flags of `swarmctl deploy` and `swarmctl rollback`, which wait without `--wait`.
    pub(super) fn waiting(timeout: WaitTimeout, quiet: bool) -> Self {
        Self { detach: DetachFlags::waiting(timeout), quiet, rollback: RollbackCommand::TopLevel }
    }

    /// Waits until all tasks run, unless the user wants to return immediately.
    pub(super) async fn wait(
        self,
        connection: &Connection,
        stack: &str,
        plan: &ChangePlan,
        operation: Operation,
    ) -> Result<(), Error> {
        self.wait_knowing(connection, stack, plan, operation, &ReadAhead::NONE).await
    }

    /// Like [`Self::wait`], without the requests that `known` answers.
    pub(super) async fn wait_knowing(
        self,
        connection: &Connection,
        stack: &str,
        plan: &ChangePlan,
        operation: Operation,
        known: &ReadAhead<Unchanged>,
    ) -> Result<(), Error> {
        let unfinished = RefCell::default();
        let convergence =
            self.watch_services(connection, stack, plan, operation, known, &unfinished);
        let result = self.unless_detached(convergence, &format!("stack ps {stack}")).await;
        let Err(error @ (Error::Failed(_) | Error::Several(_))) = result else { return result };
        let unfinished = unfinished.into_inner();
        for service in unfinished.iter().take(SERVICES_SHOWN_MAX) {
            last_output::print(connection, service, &mut None).await;
        }
        Err(with_present_state(error, connection, stack, &unfinished).await)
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
        known: &ReadAhead<Unchanged>,
        unfinished: &RefCell<Vec<Service>>,
    ) -> Result<(), Error> {
        let services_of_plan = plan.objects.iter().filter(|object| is_service(object));
        let effects: BTreeMap<&str, ObjectEffect> =
            services_of_plan.map(|object| (object.name.as_str(), object.effect)).collect();
        let mut pending = vec![];
        let mut images = vec![];
        for service in Unchanged::services_or_read(known.fresh(), connection, stack).await? {
            images.extend(service.spec.task.image_without_registry().cloned());
            // A job with a schedule starts at its next time, and a skipped migration not at all.
            if service.spec.schedule.is_some() || service.stage() == Stage::Skipped {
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
            let mut line = ServiceLine::new(&board, index);
            async move {
                let result = follow(connection, service, *operation, &mut line, unfinished).await;
                result.map_err(|error| Failure {
                    error,
                    service: service.spec.name.clone(),
                    is_rolled_back: line.is_rolled_back
                        && operation.for_service(service) == Operation::Update,
                })
            }
        });
        // The first failure ends the wait, because dependent services would wait forever.
        let mut all_watches =
            std::pin::pin!(watches.collect::<FuturesUnordered<_>>().try_collect::<()>());
        // After each poll, the wait ends if no service remains, or they need a `promote` command.
        let outcome = std::future::poll_fn(|context| {
            let result = all_watches.as_mut().poll(context);
            board.borrow_mut().show_once_all_reported();
            match result {
                Poll::Pending if board.borrow().only_awaits_promotion() => Poll::Ready(Ok(())),
                result => result,
            }
        });
        if let Err(failure) = outcome.await {
            return Err(Box::pin(failure.with_remedy(
                connection,
                stack,
                plan,
                operation,
                self.rollback,
            ))
            .await);
        }
        if let Some(known) = known.fresh() {
            images.retain(|image| image_copies::awaits_second_copy(image, &known.nodes));
        }
        // Images that no registry has must also reach a second node. The future is large.
        Box::pin(image_copies::wait(connection, images, self.quiet)).await
    }
}

/// Watches a service until it runs. If it is followed after that, this only returns with an error.
async fn follow(
    connection: &Connection,
    service: &Service,
    operation: Operation,
    line: &mut ServiceLine<'_, '_>,
    unfinished: &RefCell<Vec<Service>>,
) -> Result<(), Error> {
    loop {
        let result = Box::pin(watch(connection, service, operation, line)).await;
        if result.is_err() && line.has_failed_dependency {
            tokio::time::sleep(CAUSE_WAIT).await;
        }
        result?;
        line.finish();
        unfinished.borrow_mut().retain(|other| other.id != service.id);
        if service.spec.task.rules() == Rules::Docker || line.index >= FOLLOWED_MAX {
            return Ok(());
        }
        let progress = next_failure(connection, service, line).await?;
        unfinished.borrow_mut().push(service.clone());
        line.show(&progress)?;
    }
}

async fn next_failure(
    connection: &Connection,
    service: &Service,
    line: &ServiceLine<'_, '_>,
) -> Result<Progress, Error> {
    let request = WatchServiceRequest { key: service.id.to_string() };
    let mut views = connection.control().watch_service(request).await?;
    while let Some(view) = views.message().await? {
        let removed = || Error::Failed("it was removed".to_owned());
        let progress = Progress::read(view)?.ok_or_else(removed)?;
        if line.has_new_failure(&progress) {
            return Ok(progress);
        }
        line.note_activity(&progress);
    }
    Err(Error::Connect("lost the connection to the daemon".to_owned()))
}
