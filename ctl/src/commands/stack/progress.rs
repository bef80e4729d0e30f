//! Waits until all services of a stack run, and shows their progress.

mod board;

use std::cell::RefCell;
use std::collections::BTreeMap;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::flags::wait_timeout::WaitTimeout;
use proto::convert::ServiceView;
use types::change_plan::ObjectEffect;
use types::deployment::verdict::{Cause, Goal, Verdict};
use types::deployment::{Outcome, Stage};
use types::{ChangePlan, Service};

use self::board::{Board, SERVICES_SHOWN_MAX};
use super::all_services;
use super::failure::{Failure, with_present_state};
use super::rm::DetachFlags;
use crate::commands::service::progress::Watch;
use crate::commands::service::wait::{failure, warn_of_silent_nodes};
use crate::commands::service::{Operation, image_copies, last_output};

#[derive(Args, Clone, Copy, Debug)]
pub(super) struct WaitFlags {
    #[command(flatten)]
    detach: DetachFlags,
    /// Suppress progress output
    #[arg(short, long)]
    quiet: bool,
}

impl WaitFlags {
    /// The flags of `swarmctl deploy` and `swarmctl rollback`, which wait without `--wait`.
    pub(super) fn waiting(timeout: WaitTimeout, quiet: bool) -> Self {
        Self { detach: DetachFlags::waiting(timeout), quiet }
    }

    pub(super) fn is_detached(self) -> bool {
        !self.detach.waits()
    }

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
        unfinished: &RefCell<Vec<Service>>,
    ) -> Result<(), Error> {
        let services_of_plan = plan.objects.iter().filter(|object| object.is_service());
        let effects: BTreeMap<&str, ObjectEffect> =
            services_of_plan.map(|object| (object.name.as_str(), object.effect)).collect();
        let mut pending = vec![];
        let mut images = vec![];
        for ServiceView { service, .. } in all_services(connection, stack).await? {
            images.extend(service.spec.task.image_without_registry().cloned());
            // A job with a schedule starts at its next time, and a skipped migration or a stopped
            // service not at all.
            if service.spec.schedule.is_some()
                || service.stage() == Stage::Skipped
                || service.is_turned_off
            {
                continue;
            }
            // A start does not repeat a migration that has failed in an earlier deployment.
            let has_failed = service.is_migration() && service.rollout().outcome == Outcome::Failed;
            if operation == Operation::Start && has_failed {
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
            let goal = service_operation.goal(&service);
            pending.push((service, goal));
        }
        let following = Box::pin(self.follow(connection, &pending, operation, unfinished));
        if let Err(failure) = following.await {
            return Err(Box::pin(failure.with_remedy(connection, stack, plan, operation)).await);
        }
        // Images that no registry has must also reach a second node. The future is large.
        Box::pin(image_copies::wait(connection, images, self.quiet)).await
    }

    /// Shows the progress until the managers have a verdict.
    async fn follow(
        self,
        connection: &Connection,
        services: &[(Service, Goal)],
        operation: Operation,
        unfinished: &RefCell<Vec<Service>>,
    ) -> Result<(), Failure> {
        let Some((first, _)) = services.first() else { return Ok(()) };
        let failure_of = |service: &Service, error| Failure {
            service: service.spec.name.clone(),
            error,
            is_rolled_back: false,
        };
        let mut watch =
            Watch::start(connection, services).await.map_err(|error| failure_of(first, error))?;
        let mut board = Board::new(self.quiet);
        loop {
            let reports = watch.next().await.map_err(|error| failure_of(first, error))?;
            board.show(&reports.services);
            let members = || services.iter().map(|(service, _)| service).zip(&reports.services);
            let open = members()
                .filter(|(_, report)| !report.as_ref().is_some_and(|own| own.verdict.is_reached()));
            *unfinished.borrow_mut() = open.map(|(service, _)| service.clone()).collect();
            if reports.verdict.is_reached() {
                reports.services.iter().flatten().for_each(warn_of_silent_nodes);
                return Ok(());
            }
            let Verdict::Failed(cause) = reports.verdict else { continue };
            let culprit = reports.culprit.and_then(|position| members().nth(position));
            let (service, report) = culprit.unwrap_or((first, &None));
            let error = match report {
                Some(report) => failure(connection, report, cause, operation).await,
                None => Error::Failed("it was removed".to_owned()),
            };
            let is_rolled_back = cause == Cause::RolledBack;
            return Err(Failure { is_rolled_back, ..failure_of(service, error) });
        }
    }
}
