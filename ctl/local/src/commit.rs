//! `swarmctl commit`: images from containers.

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::image_changes::ChangeFlags;
use ctl_client::output;
use proto::local::CommitRequest;
use proto::local::local_containers_client::LocalContainersClient;

use crate::container::task::on_its_node;

/// Create a new image from a container's changes
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl commit db db:seeded
  swarmctl commit --change 'CMD [\"/web\"]' --message 'Fix the configuration' web web:2

Files in volumes are not part of the image. The image of a task is stored on its node.")]
pub struct Commit {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "CONTAINER")]
    container: String,
    /// Image name
    #[arg(value_name = "REPOSITORY[:TAG]", default_value = "", hide_default_value = true)]
    image: String,
    /// Author (e.g., "John Hannibal Smith <hannibal@a-team.com>")
    #[arg(short, long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    author: String,
    #[command(flatten)]
    changes: ChangeFlags,
    /// Disable pausing container during commit
    #[arg(long)]
    no_pause: bool,
    /// Pause container during commit
    #[arg(short, long, default_value = "true", hide = true)]
    // Docker's deprecated flag: `--pause=false` means the same as `--no-pause`.
    pause: bool,
}

impl Commit {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let request = CommitRequest {
            key: self.container.clone(),
            image: self.image,
            author: self.author,
            message: self.changes.message,
            // Without a replacement, the image keeps the health check of the container.
            healthcheck: None,
            changes: self.changes.change,
            pause: self.pause && !self.no_pause,
        };
        let send = async |client: LocalContainersClient| client.commit(request.clone()).await;
        // The request goes to this node, or else to the node of the task with this name or ID.
        let (committed, is_here) = on_its_node(&connection, &self.container, send).await?;
        if !is_here {
            output::note("the image is on the node of the task: see `swarmctl images --all-nodes`");
        }
        Ok(output::line(committed.image_id)?)
    }
}
