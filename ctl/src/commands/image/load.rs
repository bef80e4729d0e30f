//! `swarmctl image load`

use std::path::PathBuf;

use clap::Args;
use proto::daemon::LoadRequest;

use super::platform::PlatformFlag;
use super::upload::Upload;
use crate::connection::connect::Host;
use crate::error::Error;
use crate::flags::node::NodeFlag;
use crate::output;

/// Load images from an OCI layout or `docker save` archive
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image load web.tar
  docker save web:1 | swarmctl image load
  swarmctl --context prod image load web.tar")]
pub(crate) struct Load {
    /// Archive file [default: standard input]
    #[arg(value_name = "FILE", conflicts_with = "input")]
    file: Option<PathBuf>,
    /// Archive, for compatibility with Docker
    #[arg(short, long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
    #[command(flatten)]
    platform: PlatformFlag,
    #[command(flatten)]
    node: NodeFlag,
}

impl Load {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let path = self.file.or(self.input).unwrap_or_else(|| PathBuf::from("-"));
        let upload = Upload::open(&path).await?;
        let mut connection = self.node.connect(host).await?;
        if connection.is_remote() && connection.node().is_none() {
            // Store the image on the connected manager ("self"); other nodes fetch it from there.
            connection = connection.on_node("self");
        }
        self.platform.check_node(&connection).await?;
        let images = connection.images()?;
        // The first message, for `None`, is empty, because a load has no options.
        let message =
            |chunk: Option<bytes::Bytes>| LoadRequest { chunk: chunk.unwrap_or_default().into() };
        let loaded = upload.run(message, async |messages| images.load(messages).await).await?;
        for warning in loaded.warnings {
            output::note(format!("warning: {warning}"));
        }
        for image in loaded.images {
            if self.quiet {
                output::line(image.id)?;
            } else if image.names.is_empty() {
                output::line(format!("Loaded image ID: {}", image.id))?;
            } else {
                for name in image.names {
                    output::line(format!("Loaded image: {name}"))?;
                }
            }
        }
        Ok(())
    }
}
