//! `swarmctl node ps`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::task_list::TaskListOptions;
use proto::control::GetNodeRequest;

/// List tasks on one or more nodes, defaults to the current node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl node ps
  swarmctl node ps --filter desired-state=running n1 n2")]
pub(crate) struct Ps {
    /// Node ID, hostname or unique ID prefix
    #[arg(value_name = "NODE", default_value = "self")]
    nodes: Vec<String>,
    #[command(flatten)]
    list: TaskListOptions,
}

impl Ps {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let control = connection.control();
        // A missing node does not hide the tasks of the others.
        let mut existing_nodes = vec![];
        let mut errors = vec![];
        for key in self.nodes {
            match control.get_node(GetNodeRequest { key: key.clone() }).await {
                Ok(_) => existing_nodes.push(key),
                Err(status) => errors.push(status.into()),
            }
        }
        let any_service = vec![];
        // An empty list of nodes would select the tasks of all nodes.
        if !existing_nodes.is_empty()
            && let Err(error) = self.list.print(&connection, any_service, existing_nodes).await
        {
            errors.push(error);
        }
        Error::join(errors)
    }
}
