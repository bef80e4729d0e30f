//! `swarmctl service ps`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::task_list::TaskListOptions;
use proto::control::GetServiceRequest;

/// List the tasks of one or more services
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service ps web
  swarmctl service ps --filter desired-state=running --no-trunc web api
  swarmctl service ps --format '{{.Name}} {{.Node}} {{.CurrentState}}' web")]
pub(crate) struct Ps {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    list: TaskListOptions,
}

impl Ps {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let control = connection.control();
        // A missing service does not hide the tasks of the others.
        let mut found = vec![];
        let mut errors = vec![];
        for key in self.services {
            match control.get_service(GetServiceRequest { key: key.clone() }).await {
                Ok(_) => found.push(key),
                Err(status) => errors.push(status.into()),
            }
        }
        let node_filter = vec![];
        if !found.is_empty()
            && let Err(error) = self.list.print(&connection, found, node_filter).await
        {
            errors.push(error);
        }
        Error::join(errors)
    }
}
