//! `swarmctl image save`

use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::node::NodeFlag;
use ctl_client::output::archive::ArchiveOutput;
use proto::daemon::SaveRequest;

use super::platform::PlatformFlag;

/// Save images to an archive
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image save --output web.tar web:1
  swarmctl image save web:1 | gzip > web.tar.gz
  swarmctl --context prod image save --node n2 --output web.tar web:1

For a name with a digest, a manager finds a node that has the image.")]
pub struct Save {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
    /// Write to a file [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    platform: PlatformFlag,
    #[command(flatten)]
    node: NodeFlag,
}

impl Save {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let output = ArchiveOutput::new(self.output)?;
        let connection = self.node.connect(host).await?;
        for key in &self.images {
            self.platform.check_image(&connection, key).await?;
        }
        let images = connection.images_of_any_node()?;
        let request = SaveRequest { keys: self.images };
        let mut chunks = images.save(request).await?;
        output.write(async || Ok(chunks.message().await?.map(|message| message.chunk))).await
    }
}
