//! `swarmctl service ps`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::task_list::TaskListOptions;
use proto::control::ListTasksRequest;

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
        let request = |key| ListTasksRequest { services: vec![key], ..Default::default() };
        self.list.print(&host.connect().await?, self.services.into_iter().map(request)).await
    }
}
