//! `swarmctl network prune`

use clap::Args;
use proto::control::PruneNetworksRequest;
use proto::local;
use types::filter;

use super::scopes::Scopes;
use crate::connection::connect::Host;
use crate::error::Error;
use crate::flags::filter::checked;
use crate::flags::prune::{PruneFlags, help};
use crate::output;

/// Remove all unused networks
#[derive(Args, Debug)]
#[command(mut_args(help("label")))]
#[command(after_help = "Examples:
  swarmctl network prune
  swarmctl network prune --force --filter label=stage=test")]
pub(crate) struct Prune {
    #[command(flatten)]
    flags: PruneFlags,
}

impl Prune {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let filters = checked(&self.flags.filters, filter::NETWORK_PRUNE)?;
        if !self
            .flags
            .confirm("This will remove all unused networks.")?
        {
            return Ok(());
        }
        let mut scopes = Scopes::connect(host).await?;
        let mut names = vec![];
        if scopes.has_local() {
            let request = local::PruneNetworksRequest {
                filters: self.flags.texts(),
            };
            names = scopes.local()?.prune(request).await?.into_inner().names;
        }
        if scopes.has_manager {
            let request = PruneNetworksRequest { filters };
            let pruned = scopes.swarm.prune_networks(request).await?;
            names.extend(pruned.into_inner().names);
        }
        names.into_iter().try_for_each(output::line)?;
        Ok(())
    }
}
