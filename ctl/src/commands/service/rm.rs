//! `swarmctl service rm`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::RemoveServiceRequest;

/// Remove one or more services
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service rm web
  swarmctl service rm web api")]
pub(crate) struct Rm {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "SERVICE")]
    services: Vec<String>,
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let control = host.connect().await?.control();
        output::each(self.services, async |key| {
            let removal = control.remove_service(RemoveServiceRequest { key }).await;
            removal.inspect(|response| output::warnings(&response.warnings))
        })
        .await
    }
}
