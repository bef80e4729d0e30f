//! `swarmctl stack history`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::control::list_deployments_request::Of;

use super::files::StackName;
use crate::commands::history::HistoryFlags;
use crate::commands::route;

/// List the last deployments of a stack
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack history shop
  swarmctl stack history --diff 3 shop

RESULT tells whether the services ran. Routes without a certificate are listed as warnings.")]
pub(crate) struct History {
    #[command(flatten)]
    stack: StackName,
    #[command(flatten)]
    flags: HistoryFlags,
}

impl History {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let name = self.stack.resolve(host).await?;
        let connection = host.connect().await?;
        let (printed, views, routes) = tokio::join!(
            self.flags.run(&connection, Of::Stack(name.clone())),
            super::all_services(&connection, &name),
            route::list(&connection)
        );
        printed?;
        // The history is complete without these warnings, so their errors are ignored.
        if let (true, Ok(views), Ok(list)) = (self.flags.is_table(), views, routes) {
            let specs = Vec::from_iter(views.into_iter().map(|view| view.service.spec));
            route::warn_of_certificates(&list.routes, &specs);
        }
        Ok(())
    }
}
