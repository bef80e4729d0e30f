//! `swarmctl container rename`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::local::RenameRequest;

use super::each::Fallback;

/// Rename a container
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container rename web old-web")]
pub struct Rename {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "CONTAINER")]
    container: String,
    /// New name
    #[arg(value_name = "NEW_NAME")]
    name: String,
}

impl Rename {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let key = self.container;
        let request = RenameRequest { key: key.clone(), name: self.name };
        if let Err(status) = connection.local_containers()?.rename(request).await {
            // This always fails. If `key` selects a task, its error says to change the service.
            Fallback::Fail.apply(&connection, &key, status.into()).await?;
        }
        Ok(())
    }
}
