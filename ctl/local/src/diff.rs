//! `swarmctl diff`: files that a container has changed.

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::containers::{ChangeKind, ListChangesRequest};

/// Inspect changes to files or directories on a container's filesystem
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl diff web.3

A: added, C: changed, D: deleted. Files in volumes are not listed.")]
pub struct Diff {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "CONTAINER")]
    container: String,
}

impl Diff {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let client = host.connect().await?.container(&self.container)?;
        let mut responses = client.list_changes(ListChangesRequest {}).await?;
        while let Some(response) = responses.message().await? {
            for change in response.changes {
                let kind = match change.kind() {
                    ChangeKind::Added => 'A',
                    ChangeKind::Deleted => 'D',
                    ChangeKind::Modified => 'C',
                };
                output::line(format_args!("{kind} {}", change.path))?;
            }
        }
        Ok(())
    }
}
