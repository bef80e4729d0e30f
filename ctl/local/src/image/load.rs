//! `swarmctl image load`

use std::path::{Path, PathBuf};

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::node::NodeFlag;
use ctl_client::output;
use ctl_client::upload::Upload;
use proto::daemon::{LoadAsRequest, LoadRequest};
use tonic::{Code, Status};

use super::platform::PlatformFlag;
use super::pull::parse_reference;

/// Load images from an OCI layout or `docker save` archive
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image load web.tar
  docker save web:1 | swarmctl image load
  swarmctl --context prod image load web.tar
  docker save shop:7 | swarmctl --context ci image load --name localhost/shop/web")]
pub struct Load {
    /// Archive file [default: standard input]
    #[arg(value_name = "FILE", conflicts_with = "input")]
    file: Option<PathBuf>,
    /// Archive, for compatibility with Docker
    #[arg(short, long, value_name = "FILE")]
    input: Option<PathBuf>,
    /// Give the only image of the archive this name instead of its own names
    #[arg(long, value_name = "NAME[:TAG]", conflicts_with = "platform")]
    name: Option<String>,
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
        let path = self.file.as_deref().or(self.input.as_deref()).unwrap_or(Path::new("-"));
        if let Some(name) = &self.name {
            return self.load_as(host, path, name).await;
        }
        let upload = Upload::open(path).await?;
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
        let call = async |messages| images.load(messages).await.map_err(advise_deployers);
        let loaded = upload.run(message, call).await?;
        output::warnings(&loaded.warnings);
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

    async fn load_as(&self, host: &Host, path: &Path, name: &str) -> Result<(), Error> {
        let name = parse_reference(name)?;
        let upload = Upload::open(path).await?;
        let images = self.node.connect(host).await?.images_of_any_node()?;
        let message = |chunk: Option<bytes::Bytes>| match chunk {
            None => LoadAsRequest { name: name.to_string(), chunk: Vec::new() },
            Some(chunk) => LoadAsRequest { name: String::new(), chunk: chunk.into() },
        };
        let loaded = upload.run(message, async |messages| images.load_as(messages).await).await?;
        output::warnings(&loaded.warnings);
        let line = if self.quiet { loaded.id } else { format!("Loaded image: {}", loaded.name) };
        Ok(output::line(line)?)
    }
}

/// Replaces the refusal of a deployer's load without `--name`, because that role may load images.
fn advise_deployers(status: Status) -> Status {
    if status.code() != Code::PermissionDenied || !status.message().contains("deployer") {
        return status;
    }
    Status::permission_denied("a deployer needs --name localhost/STACK/NAME")
}
