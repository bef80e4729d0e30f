//! The last lines of a failed deployment: what runs now, and what the user can do.

use std::collections::BTreeSet;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use proto::control::RollbackStackRequest;
use tonic::Code;
use types::change_plan::ObjectEffect;
use types::deployment::Outcome;
use types::update::UpdateState;
use types::{ChangePlan, Service};

use super::all_services;
use crate::commands::service::Operation;

const NAMES_MAX: usize = 5;
/// The wait may have failed because the manager does not respond.
const STATE_TIMEOUT: Duration = Duration::from_secs(5);

/// The first service that has failed.
pub(super) struct Failure {
    pub(super) service: String,
    pub(super) error: Error,
    /// Whether that service has returned to its previous version.
    pub(super) is_rolled_back: bool,
}

impl Failure {
    pub(super) async fn with_remedy(
        self,
        connection: &Connection,
        stack: &str,
        plan: &ChangePlan,
        operation: Operation,
    ) -> Error {
        if let Some(error) = without_result(&self.error, stack, operation) {
            return error;
        }
        let mut lockouts = vec![];
        let text = if operation == Operation::Rollback {
            format!(
                "the rollback is incomplete: repair the cause and run `swarmctl rollback {stack}`, \
                 or select a deployment of `swarmctl stack history {stack}` with --to"
            )
        } else if operation == Operation::Start {
            format!("the start is incomplete: {}", remedy(connection, stack).await)
        } else if self.is_rolled_back
            && let Ok(views) = all_services(connection, stack).await
        {
            let changed = plan
                .objects
                .iter()
                .filter(|object| object.is_service() && object.effect != ObjectEffect::Keep);
            let names = changed.map(|object| object.name.as_str()).collect();
            let remedy = remedy(connection, stack).await;
            let services = Vec::from_iter(views.iter().map(|view| &view.service));
            lockouts = [lockouts_of(&services), closed_routes(&services)].concat();
            lockouts.extend(super::protections::kept(plan, &services));
            after_rollback(&remedy, names, views.iter().map(|view| &view.service))
        } else if plan.objects.iter().all(|object| object.effect == ObjectEffect::Create) {
            format!(
                "the deployment is incomplete: deploy a correction, or remove the stack with \
                 `swarmctl stack rm {stack}`"
            )
        } else {
            format!("the deployment is incomplete: {}", remedy(connection, stack).await)
        };
        let cause = format!("service {}: {}", self.service, self.error);
        let reason = if operation == Operation::Rollback {
            None
        } else {
            held_by_data(connection, stack, plan).await
        };
        let errors = [cause].into_iter().chain(reason).chain([text]).map(Error::Failed);
        Error::Several(errors.chain(lockouts.into_iter().map(Error::Advice)).collect())
    }
}

/// Names the services that have not returned with their failed release because of their data.
async fn held_by_data(connection: &Connection, stack: &str, plan: &ChangePlan) -> Option<String> {
    let views =
        tokio::time::timeout(STATE_TIMEOUT, all_services(connection, stack)).await.ok()?.ok()?;
    let is_held = |service: &&Service| {
        let spec = &service.spec;
        let mut changed =
            plan.objects.iter().filter(|object| object.effect == ObjectEffect::Update);
        changed.any(|object| object.is_service() && object.name == spec.name)
            && service.rollout().returns_with_release
            && !service.may_return()
            && !service.is_migration()
            && service.trial.is_none()
            && spec.task.writes_data()
            && service.previous_spec.as_ref().is_some_and(|old| !old.is_same_release(spec))
    };
    let held = views.iter().map(|view| &view.service).filter(is_held);
    let names = BTreeSet::from_iter(held.map(|service| service.spec.name.as_str()));
    (!names.is_empty()).then(|| {
        format!("not rolled back, because the release may have changed data: {}", list(&names))
    })
}

/// The error for a wait that has only lost its manager. The swarm needs no client to continue.
fn without_result(error: &Error, stack: &str, operation: Operation) -> Option<Error> {
    let is_lost = matches!(error, Error::Connect(_))
        || error.is_lost_connection()
        || error.has_code(Code::Unavailable);
    let change = if operation == Operation::Rollback { "rollback" } else { "deployment" };
    is_lost.then(|| {
        Error::Connect(format!(
            "lost the connection to the manager, but the {change} is stored and continues: \
             `swarmctl stack history {stack}` shows its result"
        ))
    })
}

/// The warnings for the routes that an automatic rollback has left in maintenance.
fn closed_routes(services: &[&Service]) -> Vec<String> {
    let returned = services.iter().filter(|service| service.present_deployment().is_automatic);
    let routes = returned.flat_map(|service| service.spec.routes());
    let warning = |name| {
        format!(
            "warning: route {name} stays in maintenance until you deploy it without that option"
        )
    };
    routes.filter(|route| route.is_in_maintenance).map(|route| warning(route.name())).collect()
}

/// The warnings for the services that have returned to a secret which their migration has replaced.
fn lockouts_of(services: &[&Service]) -> Vec<String> {
    let mut warnings = vec![];
    for migration in services.iter().filter(|service| has_migrated(service)) {
        let name = &migration.spec.name;
        for applied in &migration.spec.task.container.secrets {
            let users =
                services.iter().filter(|service| !service.is_migration()).filter_map(|service| {
                    let mut secrets = service.spec.task.container.secrets.iter();
                    let own = secrets.find(|own| own.secret_id == applied.secret_id)?;
                    Some((format!("--service {}", service.spec.name), own.version))
                });
            // The command names all users, because others may still roll back.
            let (flags, versions): (Vec<_>, Vec<_>) = users.unzip();
            if versions.iter().any(|version| *version != applied.version) {
                let secret = &applied.secret_name;
                warnings.push(format!(
                    "warning: {name} has run with the new secret {secret}: if it has replaced a \
                     password, the application is locked out until you deploy a working release, or \
                     an operator runs `swarmctl secret update {} {secret} FILE` with the deployed file",
                    flags.join(" ")
                ));
            }
        }
    }
    warnings
}

/// Adds which services run to the error of a wait, behind its cause. `unfinished` are those that the
/// wait has not seen running or completed. A stack with Docker's rules keeps its shorter message.
pub(super) async fn with_present_state(
    error: Error,
    connection: &Connection,
    stack: &str,
    unfinished: &[Service],
) -> Error {
    if unfinished.iter().all(|service| !service.spec.task.rules().summarizes_progress()) {
        return error;
    }
    let listed = tokio::time::timeout(STATE_TIMEOUT, all_services(connection, stack)).await;
    let Ok(Ok(views)) = listed else { return error };
    let with_tasks = views.iter().filter(|view| view.running_tasks > 0);
    let running: BTreeSet<&str> = with_tasks.map(|view| view.service.spec.name.as_str()).collect();
    let names = unfinished.iter().map(|service| service.spec.name.as_str());
    let mut stopped: BTreeSet<&str> = names.filter(|name| !running.contains(name)).collect();
    for view in views.iter().filter(|view| has_migrated(&view.service)) {
        stopped.remove(view.service.spec.name.as_str());
    }
    let state = if stopped.is_empty() {
        return error;
    } else if running.is_empty() {
        format!("no service of stack {stack} runs")
    } else {
        format!("not running: {}; running: {}", list(&stopped), list(&running))
    };
    let mut errors = match error {
        Error::Several(errors) => errors,
        cause => vec![cause],
    };
    errors.insert(errors.len().min(1), Error::Failed(state));
    Error::Several(errors)
}

/// The ways out of a failed deployment. A rollback is not advised if the managers would refuse it.
async fn remedy(connection: &Connection, stack: &str) -> String {
    let request = RollbackStackRequest {
        name: stack.to_owned(),
        dry_run: true,
        to: None,
        only_backward: true,
    };
    let control = connection.control();
    let answer = tokio::time::timeout(STATE_TIMEOUT, control.rollback_stack(request)).await;
    let retry = "repair the cause and deploy again";
    if let Ok(Err(status)) = answer
        && matches!(
            status.code(),
            Code::FailedPrecondition | Code::InvalidArgument | Code::PermissionDenied
        )
    {
        return retry.to_owned();
    }
    format!("{retry}, or return to the last one that worked with `swarmctl rollback {stack}`")
}

/// Some of the `changed` services can keep the new version, because of their settings or their data.
fn after_rollback<'a>(
    remedy: &str,
    mut changed: BTreeSet<&'a str>,
    services: impl Iterator<Item = &'a Service>,
) -> String {
    let mut jobs = BTreeSet::new();
    for service in services {
        let name = service.spec.name.as_str();
        if service.present_deployment().is_automatic
            || matches!(
                service.update_state(),
                Some(UpdateState::RollbackStarted | UpdateState::RollbackCompleted)
            )
        {
            changed.remove(name);
        } else if has_migrated(service)
            || (service.spec.mode.is_job() && service.spec.schedule.is_none())
        {
            // No rollback undoes the work of a job, such as a migration.
            jobs.extend(changed.take(name));
        }
    }
    if !changed.is_empty() {
        format!("the deployment is incomplete, and still applies to {}: {remedy}", list(&changed))
    } else if jobs.is_empty() {
        "the deployment was rolled back: deploy a correction".to_owned()
    } else {
        format!(
            "the deployment was rolled back, except for the work of {}: deploy a correction",
            list(&jobs)
        )
    }
}

fn has_migrated(service: &Service) -> bool {
    service.is_migration() && service.rollout().outcome == Outcome::Succeeded
}

pub(super) fn list(names: &BTreeSet<&str>) -> String {
    let first = Vec::from_iter(names.iter().copied().take(NAMES_MAX)).join(", ");
    match names.len().saturating_sub(NAMES_MAX) {
        0 => first,
        rest => format!("{first} and {rest} more"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::deployment::{Deployment, Rollout};
    use types::secret::{FileTarget, ReferenceTarget, SecretReference};
    use types::service::ServiceMode;
    use types::update::UpdateStatus;
    use types::{SecretId, Timestamp};

    use super::*;

    #[test]
    fn secret_that_only_the_migration_keeps_has_a_remedy() {
        let with_login = |name: &str, version| {
            let mut service = types::testing::service(1);
            service.spec.name = name.to_owned();
            let login = SecretReference {
                secret_name: "login".into(),
                version,
                secret_id: SecretId::MIN,
                target: ReferenceTarget::File(FileTarget::default()),
            };
            Arc::make_mut(&mut service.spec.task).container.secrets = vec![login];
            service
        };
        let mut migration = with_login("migrate", 2);
        migration.rollout = Some(Rollout { is_migration: true, ..Rollout::default() }.succeeded());
        assert!(lockouts_of(&[&migration, &with_login("web", 2)]).is_empty());
        let text = lockouts_of(&[&migration, &with_login("web", 1)]).concat();
        assert!(text.contains("secret update --service web login FILE"), "{text}");
    }

    #[test]
    fn maintenance_that_outlasts_an_automatic_rollback_is_named() {
        let mut web = types::testing::service(1);
        web.spec.set_routes(&types::route::list("a.test b.test,maintenance").unwrap());
        assert!(closed_routes(&[&web]).is_empty());
        web.deployment = Some(Deployment { is_automatic: true, ..Deployment::default() });
        let warnings = closed_routes(&[&web]);
        assert!(matches!(&warnings[..], [only] if only.contains("b.test")), "{warnings:?}");
    }

    #[test]
    fn lost_connection_is_no_failure_of_the_deployment() {
        let result = |error: Error| without_result(&error, "shop", Operation::Update);
        for error in [Error::Connect(String::new()), tonic::Status::unavailable("no leader").into()]
        {
            assert!(result(error).unwrap().to_string().contains("stored and continues"));
        }
        assert!(result(Error::Failed("it was removed".into())).is_none());
    }

    #[test]
    fn rollback_of_the_stack_is_only_advised_if_a_change_remains() {
        let mut services = ["web", "migrate", "api"].map(|name| {
            let mut service = types::testing::service(1);
            service.spec.name = name.to_owned();
            service
        });
        services[0].update_status =
            Some(UpdateStatus::begin(UpdateState::RollbackCompleted, Timestamp(1)));
        services[1].spec.mode = ServiceMode::GlobalJob {};
        for (changed, expected, is_advised) in [
            ("web", "was rolled back: deploy", false),
            ("web migrate", "except for the work of migrate:", false),
            ("web migrate api", "still applies to api:", true),
            ("web pruned", "still applies to pruned:", true),
        ] {
            let text = after_rollback(
                "swarmctl rollback shop",
                changed.split(' ').collect(),
                services.iter(),
            );
            assert!(text.contains(expected), "{text}");
            assert_eq!(text.contains("swarmctl rollback shop"), is_advised, "{text}");
        }
    }
}
