//! `swarmctl container rm`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::local::RemoveRequest;

use super::each::{Fallback, for_each_container};

/// Remove one or more containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container rm web
  swarmctl container rm --force --volumes db")]
pub struct Rm {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
    /// Kill running containers, and ignore missing ones
    #[arg(short, long)]
    force: bool,
    /// Remove a link, given as CONTAINER/ALIAS, instead of a container
    #[arg(short, long, conflicts_with_all = ["force", "volumes"])]
    link: bool,
    /// Remove the unnamed volumes of the container too; after their first hour, they go to the trash
    #[arg(short, long)]
    volumes: bool,
}

impl Rm {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let fallback = if self.force { Fallback::SkipIfMissing } else { Fallback::Fail };
        let connection = host.connect().await?;
        for_each_container(&connection, self.containers, fallback, async |local, key| {
            let request = RemoveRequest {
                key,
                force: self.force,
                with_volumes: self.volumes,
                is_link: self.link,
            };
            local.remove(request).await
        })
        .await
    }
}
