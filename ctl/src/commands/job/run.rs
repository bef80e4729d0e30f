//! `swarmctl job run`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::{GetServiceRequest, RunJobRequest};
use types::Service;
use types::secret::SecretReference;

use crate::commands::service::{Operation, WaitFlags};

/// Run a job now, and wait until it has completed
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl job run backup
  swarmctl job run --detach backup

Exits with 1 if a task of the job fails for good.")]
pub(crate) struct Run {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "JOB")]
    job: String,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Run {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let lookup = GetServiceRequest { key: self.job.clone() };
        let before = connection.control().get_service(lookup).await?.into_view()?;
        if before.service.is_migration() {
            let views = connection.list_services().await?;
            let services = Vec::from_iter(views.into_iter().map(|view| view.service));
            output::warnings(&lockouts(&before.service, &services));
        }
        let request = RunJobRequest { key: self.job.clone() };
        let service = connection.control().run_job(request).await?.into_service()?;
        let was_active = before.job.map_or(before.running_tasks > 0, |job| job.active_runs > 0);
        if was_active && service.job_status.is_none_or(|status| status.earlier_runs == 0) {
            let name = &service.spec.name;
            output::note(format!("warning: job {name} was still running, and that run is stopped"));
        }
        output::line(&self.job)?;
        self.wait.wait(&connection, &service, Operation::JobRun).await
    }
}

/// The warnings for the secrets of which a migration has another version than one of its dependents.
fn lockouts(migration: &Service, services: &[Service]) -> Vec<String> {
    let name = &migration.spec.name;
    let warning = |own: &SecretReference| {
        let differs = |other: &SecretReference| {
            other.secret_id == own.secret_id && other.version != own.version
        };
        let dependent = services.iter().map(|service| &service.spec).find(|spec| {
            spec.depends_on.iter().any(|dependency| dependency.service == *name)
                && spec.task.container.secrets.iter().any(differs)
        })?;
        let secret = &own.secret_name;
        Some(format!(
            "{name} has another version of secret {secret} than {}: if it replaces a password, the \
             application is locked out until you deploy a working release with the latest \
             migrations, or an operator runs `swarmctl secret update {secret} FILE`",
            dependent.name
        ))
    };
    migration.spec.task.container.secrets.iter().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use types::SecretId;
    use types::dependency::Dependency;
    use types::secret::ReferenceTarget;

    use super::*;

    #[test]
    fn run_with_another_login_than_a_dependent_warns() {
        let with_login = |version| {
            let mut service = types::testing::service(1);
            Arc::make_mut(&mut service.spec.task).container.secrets = vec![SecretReference {
                secret_id: SecretId::MIN,
                secret_name: "login".into(),
                version,
                target: ReferenceTarget::Env("LOGIN".into()),
            }];
            service
        };
        let mut migration = with_login(1);
        migration.spec.name = "migrate".into();
        for (version, needed, expected) in [(2, "migrate", 1), (1, "migrate", 0), (2, "db", 0)] {
            let mut web = with_login(version);
            web.spec.depends_on =
                vec![Dependency { service: needed.into(), ..Dependency::default() }];
            assert_eq!(lockouts(&migration, &[web]).len(), expected, "{version}, {needed}");
        }
    }
}
