//! `swarmctl image tag`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::daemon::TagImageRequest;

/// Add a name to an image
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image tag web:1 registry.example.com/team/web:1")]
pub struct Tag {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "IMAGE")]
    image: String,
    /// New name
    #[arg(value_name = "NAME[:TAG]")]
    name: String,
}

impl Tag {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let images = host.connect().await?.images()?;
        let request = TagImageRequest { key: self.image, name: self.name };
        images.tag(request).await?;
        Ok(())
    }
}
