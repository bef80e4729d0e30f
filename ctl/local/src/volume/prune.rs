//! `swarmctl volume prune`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::prune::{PruneFlags, help, print_reclaimed, selects_all};
use ctl_client::output;
use proto::daemon::PruneVolumesRequest;

use super::prunable_names;

/// Remove unused local volumes
#[derive(Args, Debug)]
#[command(mut_args(help("label or label!")))]
#[command(after_help = "Examples:
  swarmctl volume prune
  swarmctl volume prune --all --filter label=team=shop

Volumes of services are kept, also without tasks. So are volumes of plugins and those with options,
such as NFS. To remove them, use `swarmctl volume rm`.")]
pub struct Prune {
    /// Remove all unused volumes, not just those that were created without a name
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    flags: PruneFlags,
}

impl Prune {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let filters = self.flags.filters(&["all", "label", "label!"])?;
        // As in Docker, the filter `all` with the value `true` has the same effect as `--all`.
        let value_for_all = true;
        let all = selects_all(self.all, &filters, "all", value_for_all)?;
        let warning = if all {
            "This will remove all local volumes that no container or service uses."
        } else {
            "This will remove all local volumes without a name that no container or service uses."
        };
        let connection = host.connect().await?;
        let names = prunable_names(&connection, all, &filters).await?;
        if all && !self.flags.force && !names.is_empty() {
            output::note(format_args!("Unused volumes: {}", names.join(", ")));
        }
        if !self.flags.confirm(warning).await? {
            return Ok(());
        }
        let request = PruneVolumesRequest { names };
        let pruned = connection.volumes()?.prune(request).await?;
        for name in pruned.removed {
            output::line(format!("Deleted: {name}"))?;
        }
        super::trash::note_removed(pruned.disposals);
        print_reclaimed(pruned.reclaimed_bytes)
    }
}
