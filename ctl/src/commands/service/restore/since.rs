//! The changes since the snapshot of a restore, and the migrations that it therefore repeats.

use std::collections::BTreeSet;
use std::time::Duration;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::ListSecretsRequest;
use proto::control::list_deployments_request::Of;
use types::backup::Snapshot;
use types::secret::SecretReference;
use types::stack::STACK_LABEL;
use types::stack::migrations::{UndoneMigration, undone_migrations};
use types::{Service, Timestamp};

use crate::commands::service::{Operation, WaitFlags, update_spec};
use crate::commands::{history, stack};

/// A migration that keeps failing can be restarted without an end.
const MIGRATION_WAIT_MAX: Duration = Duration::from_mins(15);

/// The changes that a snapshot lacks.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// Such as `stack shop`.
    subject: String,
    deployments: Vec<u64>,
    secrets: BTreeSet<String>,
    pub(super) migrations: Vec<UndoneMigration>,
}

impl Changes {
    pub(super) async fn since(
        connection: &Connection,
        service: &Service,
        snapshot: &Snapshot,
    ) -> Result<Self, Error> {
        let name = &service.spec.name;
        let (subject, of, services) = match service.spec.labels.get(STACK_LABEL) {
            Some(stack) => {
                let views = stack::all_services(connection, stack).await?;
                let services = views.into_iter().map(|view| view.service).collect();
                (format!("stack {stack}"), Of::Stack(stack.clone()), services)
            }
            None => (format!("service {name}"), Of::Service(name.clone()), vec![service.clone()]),
        };
        let history = history::deployments(connection, of).await?;
        // Unlike the time of the snapshot, its deployment does not depend on the clock of a node.
        let own = history.iter().find(|view| {
            view.created_at.is_set() && view.created_at == snapshot.release.created_at
        });
        let later = history.iter().filter(|view| {
            view.created_at > snapshot.time || own.is_some_and(|own| view.number > own.number)
        });
        let migrations = services.iter().filter(|service| service.is_migration());
        let names = Vec::from_iter(migrations.map(|service| service.spec.name.clone()));
        let tasks = if names.is_empty() { vec![] } else { connection.list_tasks(names).await? };
        Ok(Self {
            subject,
            deployments: later.map(|view| view.number).collect(),
            secrets: changed_secrets(connection, &services, snapshot.time).await?,
            migrations: undone_migrations(
                service,
                snapshot.time,
                &Vec::from_iter(&services),
                &Vec::from_iter(&tasks),
            ),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.deployments.is_empty() && self.secrets.is_empty() && self.migrations.is_empty()
    }

    /// The sentences for the user, before the restore begins.
    pub(super) fn lines(&self, repeats_migrations: bool) -> Vec<String> {
        let subject = &self.subject;
        let mut lines = Vec::from_iter(match self.deployments[..] {
            [] => None,
            [only] => Some(format!("the snapshot is older than deployment {only} of {subject}")),
            [first, .., last] => Some(format!(
                "the snapshot is older than deployments {first} to {last} of {subject}"
            )),
        });
        lines.extend(self.secrets.iter().map(|name| {
            format!("secret {name} has changed since: the data may expect its earlier content")
        }));
        let repeated = self.migrations.iter().filter(|found| found.is_needed && repeats_migrations);
        lines.extend(repeated.map(|UndoneMigration { name, .. }| {
            format!(
                "the program stays, so migration {name} runs again on the restored data; to undo \
                 that migration, use `swarmctl rollback --data` or --no-migrations"
            )
        }));
        lines
    }
}

/// The secrets of which one of these services has a version from after `time`.
async fn changed_secrets(
    connection: &Connection,
    services: &[Service],
    time: Timestamp,
) -> Result<BTreeSet<String>, Error> {
    let secrets =
        connection.control().list_secrets(ListSecretsRequest::default()).await?.into_secrets()?;
    let is_new = |used: &&SecretReference| {
        let secret = secrets.iter().find(|secret| secret.id == used.secret_id);
        let version = secret.and_then(|secret| secret.version(used.version));
        version.is_some_and(|version| version.created_at > time)
    };
    let used = services.iter().flat_map(|service| &service.spec.task.container.secrets);
    Ok(used.filter(is_new).map(|used| used.secret_name.clone()).collect())
}

/// Waits for a migration that the managers have queued after a restore.
pub(super) async fn wait_for_migration(connection: &Connection, name: &str) -> Result<(), Error> {
    let completion = async {
        let service = update_spec::read(connection, name).await?;
        Box::pin(WaitFlags::silent().wait(connection, &service, Operation::JobRun)).await
    };
    let problem = match tokio::time::timeout(MIGRATION_WAIT_MAX, completion).await {
        Ok(Ok(())) => {
            output::note(format!("migration {name} has run again"));
            return Ok(());
        }
        Ok(Err(interrupted @ Error::Interrupted(_))) => return Err(interrupted),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("see `swarmctl service ps {name}`"),
    };
    Err(Error::Failed(format!(
        "the data is restored, but migration {name} has not completed: {problem}"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_migration_that_runs_again_is_announced() {
        for (is_needed, repeats, count) in [(true, true, 3), (true, false, 2), (false, true, 2)] {
            let changes = Changes {
                subject: "stack shop".to_owned(),
                deployments: vec![7, 8, 9],
                secrets: ["shop_login".to_owned()].into(),
                migrations: vec![UndoneMigration { name: "shop_migrate".to_owned(), is_needed }],
            };
            let lines = changes.lines(repeats);
            assert_eq!(lines[0], "the snapshot is older than deployments 7 to 9 of stack shop");
            assert_eq!(lines.len(), count, "{lines:?}");
        }
    }
}
