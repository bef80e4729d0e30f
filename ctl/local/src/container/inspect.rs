//! `swarmctl container inspect`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::format::Format;
use ctl_client::output::object::{container, print_each};

/// Display detailed information on one or more containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container inspect web
  swarmctl container inspect --format '{{.State.ExitCode}}' job")]
pub struct Inspect {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
    /// Format output as json or a Go template such as {{.State.Status}}
    #[arg(short, long)]
    format: Option<Format>,
    /// Display total file sizes
    #[arg(short, long)]
    size: bool,
}

impl Inspect {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        print_each(self.containers, self.format.as_ref(), async |key| {
            container(&connection.container(&key)?, self.size).await
        })
        .await
    }
}
