//! `swarmctl stack ps`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::task_list::TaskListOptions;
use proto::control::ListTasksRequest;

use super::files::StackName;
use super::service_ids;

/// List the tasks in the stack
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack ps shop
  swarmctl stack ps --filter desired-state=running --no-trunc shop")]
pub(crate) struct Ps {
    #[command(flatten)]
    stack: StackName,
    #[command(flatten)]
    list: TaskListOptions,
}

impl Ps {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let name = self.stack.resolve(host).await?;
        let connection = host.connect().await?;
        let services = service_ids(&connection, &name).await?;
        self.list.print(&connection, [ListTasksRequest { services, ..Default::default() }]).await
    }
}
