//! `swarmctl image import`

use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::image_changes::ChangeFlags;
use ctl_client::output;
use ctl_client::upload::Upload;
use proto::daemon::ImportRequest;

use super::platform::PlatformFlag;

/// Import a root filesystem archive as an image
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image import rootfs.tar base:1
  swarmctl image import --change 'CMD [\"/web\"]' --change 'ENV PORT=80' rootfs.tar.gz web:1
  tar -c -C rootfs . | swarmctl image import - base:1")]
pub struct Import {
    /// Archive file, or - for standard input
    #[arg(value_name = "ROOTFS.tar")]
    file: PathBuf,
    /// Image name
    #[arg(value_name = "NAME[:TAG]")]
    name: Option<String>,
    #[command(flatten)]
    changes: ChangeFlags,
    #[command(flatten)]
    platform: PlatformFlag,
}

impl Import {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let upload = Upload::open(&self.file).await?;
        let mut connection = host.connect().await?;
        if connection.is_remote() && connection.node().is_none() {
            // A remote client has no node, so the connected manager ("self") stores the image.
            connection = connection.on_node("self");
        }
        self.platform.check_node(&connection).await?;
        let images = connection.images()?;
        let name = self.name.unwrap_or_default();
        // The first message, for `None`, has the options; the following ones have the archive.
        let to_request = |chunk: Option<bytes::Bytes>| match chunk {
            None => ImportRequest {
                name: name.clone(),
                changes: self.changes.change.clone(),
                message: self.changes.message.clone(),
                ..ImportRequest::default()
            },
            Some(chunk) => ImportRequest { chunk: chunk.into(), ..ImportRequest::default() },
        };
        let imported = upload.run(to_request, async |stream| images.import(stream).await).await?;
        Ok(output::line(imported.id)?)
    }
}
