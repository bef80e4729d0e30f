//! `swarmctl logs`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::service_logs::Logs as ServiceLogs;
use proto::containers::ReadLogsRequest;
use proto::local::{Container, ListRequest};
use proto::logs::{LogLine, LogOptions};
use types::id::short_id;

/// Fetch the logs of a container, a task or a service
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl logs web.1
  swarmctl logs -f --tail 10 --timestamps web
  swarmctl logs --since 10m --raw web.1

Without a manager, only containers of this node have logs.")]
pub struct Logs {
    #[command(flatten)]
    logs: ServiceLogs,
}

impl Logs {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let options = self.logs.options()?;
        let connection = host.connect().await?;
        let opening = self.logs.open(&connection, options);
        let (opened, is_unambiguous) =
            tokio::join!(opening, self.reject_ambiguous_names(&connection));
        match opened {
            Ok(opened) => {
                is_unambiguous?;
                self.logs.print_all(&connection, opened).await
            }
            // If the managers refuse, for example without a leader, this node still has the logs of
            // its own containers. They are read in turn, so only one can be followed.
            Err(manager_error @ Error::Refused(_))
                if !options.follow || self.logs.keys().len() == 1 =>
            {
                self.print_from_node(&connection, options).await.map_err(|node_error| {
                    // If the node lacks the container too, the managers' error says more, unless it
                    // only says that this node is not a manager.
                    let prefers_manager = node_error.is_missing() && !manager_error.needs_manager();
                    if prefers_manager { manager_error } else { node_error }
                })
            }
            Err(error) => Err(error),
        }
    }

    /// Fails if a local container has the name of a service or task that the managers have found.
    async fn reject_ambiguous_names(&self, connection: &Connection) -> Result<(), Error> {
        if connection.is_remote() {
            return Ok(());
        }
        let request = ListRequest { all: true, ..ListRequest::default() };
        // This check is only a precaution, so its failure must not prevent the logs.
        let Ok(list) = connection.local_containers()?.list(request).await else { return Ok(()) };
        let has_same_name = |container: &&Container| {
            !container.is_task && self.logs.keys().contains(&container.name)
        };
        match list.containers.iter().find(has_same_name) {
            None => Ok(()),
            Some(Container { name, id, .. }) => Err(Error::Failed(format!(
                "{name} is ambiguous: use `swarmctl service logs {name}` for the service or task, and \
                 `swarmctl logs {}` for the container",
                short_id(id)
            ))),
        }
    }

    /// Requests the logs of each container from its node, instead of the managers, and prints them.
    async fn print_from_node(
        &self,
        connection: &Connection,
        options: LogOptions,
    ) -> Result<(), Error> {
        for key in self.logs.keys() {
            let no_prefix = "";
            read(connection, key, options, |line| self.logs.print(no_prefix, line)).await?;
        }
        Ok(())
    }
}

pub(crate) async fn read(
    connection: &Connection,
    key: &str,
    options: LogOptions,
    mut print_line: impl FnMut(&LogLine) -> Result<(), Error>,
) -> Result<(), Error> {
    let request = ReadLogsRequest { options: Some(options) };
    let mut batches = connection.container(key)?.read_logs(request).await?;
    while let Some(batch) = batches.message().await? {
        batch.lines.iter().try_for_each(&mut print_line)?;
    }
    Ok(())
}
