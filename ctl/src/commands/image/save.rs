//! `swarmctl image save`

use std::path::PathBuf;

use clap::Args;
use proto::daemon::SaveRequest;

use super::platform::PlatformFlag;
use crate::connection::connect::Host;
use crate::error::Error;
use crate::output::archive::ArchiveOutput;

/// Save images to an archive
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image save --output web.tar web:1
  swarmctl image save web:1 | gzip > web.tar.gz")]
pub(crate) struct Save {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
    /// Write to a file [default: standard output]
    #[arg(short, long, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    platform: PlatformFlag,
}

impl Save {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let output = ArchiveOutput::new(self.output)?;
        let connection = host.connect().await?;
        for key in &self.images {
            self.platform.check_image(&connection, key).await?;
        }
        let images = connection.images()?;
        let request = SaveRequest { keys: self.images };
        let mut chunks = images.save(request).await?;
        output.write(async || Ok(chunks.message().await?.map(|message| message.chunk))).await
    }
}
