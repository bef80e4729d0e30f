//! `swarmctl container prune`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::node::NodeFlag;
use ctl_client::flags::prune::{PruneFlags, help, print_deleted, print_reclaimed};
use proto::local::PruneRequest;

/// Remove all stopped containers
#[derive(Args, Debug)]
#[command(mut_args(help("until, label or label!")))]
#[command(after_help = "Examples:
  swarmctl container prune
  swarmctl container prune --force --filter until=24h")]
pub struct Prune {
    #[command(flatten)]
    flags: PruneFlags,
    #[command(flatten)]
    node: NodeFlag,
}

impl Prune {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        // Reject invalid filters before the prompt. The daemon applies them.
        self.flags.filters(selection::prune::KEYS)?;
        if !self.flags.confirm("This will remove all stopped containers.").await? {
            return Ok(());
        }
        let containers = self.node.connect(host).await?.local_containers()?;
        let filters = self.flags.texts();
        let pruned = containers.prune(PruneRequest { filters }).await?;
        print_deleted("Containers", &pruned.ids)?;
        print_reclaimed(pruned.reclaimed_bytes)
    }
}
