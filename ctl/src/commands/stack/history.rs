//! `swarmctl stack history`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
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
        self.flags.run(&connection, Of::Stack(name.clone())).await?;
        if self.flags.is_table() {
            // The history is complete without these warnings, so an error is ignored.
            let _ = warn_of_certificates(&connection, &name).await;
        }
        Ok(())
    }
}

async fn warn_of_certificates(connection: &Connection, stack: &str) -> Result<(), Error> {
    let views = super::all_services(connection, stack).await?;
    let specs: Vec<_> = views.into_iter().map(|view| view.service.spec).collect();
    route::warn_of_certificates(connection, &specs).await
}
