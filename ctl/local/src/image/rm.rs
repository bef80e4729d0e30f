//! `swarmctl image rm`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::node::NodeFlag;
use ctl_client::output;
use proto::daemon::RemoveImageRequest;

use super::platform::PlatformFlag;

/// Remove one or more images
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl image rm web:1
  swarmctl image rm --force 4f1c2a9b")]
pub struct Rm {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "IMAGE")]
    images: Vec<String>,
    /// Remove an image that has several names
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    platform: PlatformFlag,
    #[command(flatten)]
    node: NodeFlag,
    /// Has no effect, because the parents of an image are never removed with it
    #[arg(long = "no-prune", hide = true)]
    _no_prune: bool,
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = self.node.connect(host).await?;
        let client = connection.images()?;
        let mut errors = vec![];
        for key in self.images {
            // With `--platform`, an image of another platform is an error, and stays.
            if let Err(error) = self.platform.check_image(&connection, &key).await {
                errors.push(error);
                continue;
            }
            match client.remove(RemoveImageRequest { key, force: self.force }).await {
                Ok(response) => print_removed(&response.untagged, &response.deleted)?,
                Err(status) => errors.push(status.into()),
            }
        }
        Error::join(errors)
    }
}

pub(super) fn print_removed(names: &[String], ids: &[String]) -> std::io::Result<()> {
    names.iter().try_for_each(|name| output::line(format!("Untagged: {name}")))?;
    ids.iter().try_for_each(|id| output::line(format!("Deleted: {id}")))
}
