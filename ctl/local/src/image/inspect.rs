//! `swarmctl image inspect`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output::format::Format;
use ctl_client::output::object::{parse, print_each};
use proto::daemon::InspectImageRequest;
use serde_json::Value;

use super::platform::PlatformFlag;

/// Display detailed information on one or more images
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image inspect web:1
  swarmctl image inspect --format '{{json .Config.Env}}' web:1")]
pub struct Inspect {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
    /// Format output as json or a Go template such as {{.Id}}
    #[arg(short, long)]
    format: Option<Format>,
    #[command(flatten)]
    platform: PlatformFlag,
}

impl Inspect {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let check_and_find = async |key: String| {
            self.platform.check_image(&connection, &key).await?;
            find(&connection, key).await
        };
        print_each(self.images, self.format.as_ref(), check_and_find).await
    }
}

/// The image with this name or ID, in the format of Docker's API.
#[boxed::local_future]
pub async fn find(connection: &Connection, key: String) -> Result<Value, Error> {
    let images = connection.images()?;
    let response = images.inspect(InspectImageRequest { key, searches_swarm: false }).await?;
    parse(&response.json)
}
