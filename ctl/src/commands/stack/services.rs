//! `swarmctl stack services`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::filter::checked;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::output;
use types::filter;

use super::files::StackName;
use super::matching_services;
use crate::commands::service::ls;

/// List the services in the stack
#[derive(Args, Debug)]
#[command(mut_args(help("id, name, label or mode", "{{.Name}} {{.Replicas}}")))]
#[command(after_help = "Examples:
  swarmctl stack services shop
  swarmctl stack services --format '{{.Name}} {{.Replicas}}' shop")]
pub(crate) struct Services {
    #[command(flatten)]
    stack: StackName,
    #[command(flatten)]
    list: ListFlags,
}

impl Services {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let name = self.stack.resolve(host).await?;
        let filters = checked(&self.list.filters, filter::SERVICE)?;
        let connection = host.connect().await?;
        let views = matching_services(&connection, &name, filters).await?;
        if views.is_empty() {
            output::note(format!("Nothing found in stack: {}", name));
            return Ok(());
        }
        ls::print(&connection, &self.list, views).await
    }
}
