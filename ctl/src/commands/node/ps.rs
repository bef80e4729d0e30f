//! `swarmctl node ps`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::task_list::TaskListOptions;
use proto::control::ListTasksRequest;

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
        let request = |key| ListTasksRequest { nodes: vec![key], ..Default::default() };
        self.list.print(&host.connect().await?, self.nodes.into_iter().map(request)).await
    }
}
