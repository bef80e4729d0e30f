//! `swarmctl network prune`

use clap::Args;
use proto::control::PruneNetworksRequest;
use proto::local;
use selection::prune::{KEYS, Selection};
use types::Timestamp;

use super::scopes::Scopes;
use crate::connection::connect::Host;
use crate::error::Error;
use crate::flags::prune::{PruneFlags, help};
use crate::output;

/// Remove all unused networks
#[derive(Args, Debug)]
#[command(mut_args(help("label, label! or until")))]
#[command(after_help = "Examples:
  swarmctl network prune
  swarmctl network prune --force --filter label=stage=test --filter until=24h")]
pub(crate) struct Prune {
    #[command(flatten)]
    flags: PruneFlags,
}

impl Prune {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        Selection::new(self.flags.filters(KEYS)?, Timestamp::now())?;
        if !self
            .flags
            .confirm("This will remove all unused networks.")?
        {
            return Ok(());
        }
        let mut scopes = Scopes::connect(host).await?;
        // Managers of earlier versions refuse the other filters, and nothing may be removed by then. Otherwise,
        // this node goes first, because it needs no quorum.
        let is_swarm_first = self.flags.filters.iter().any(|filter| !filter.is("label"));
        if is_swarm_first {
            self.prune_swarm(&mut scopes).await?;
        }
        if scopes.has_local() {
            let request = local::PruneNetworksRequest {
                filters: self.flags.texts(),
            };
            let pruned = scopes.local()?.prune(request).await?.into_inner();
            pruned.names.into_iter().try_for_each(output::line)?;
        }
        if !is_swarm_first {
            self.prune_swarm(&mut scopes).await?;
        }
        Ok(())
    }

    async fn prune_swarm(&self, scopes: &mut Scopes) -> Result<(), Error> {
        if scopes.has_manager {
            let filters = self.flags.filters.iter().map(Into::into).collect();
            let pruned = scopes
                .swarm
                .prune_networks(PruneNetworksRequest { filters })
                .await?;
            pruned
                .into_inner()
                .names
                .into_iter()
                .try_for_each(output::line)?;
        }
        Ok(())
    }
}
