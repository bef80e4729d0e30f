//! `swarmctl network prune`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::node::NodeFlag;
use ctl_client::flags::prune::{PruneFlags, help};
use ctl_client::output;
use proto::control::PruneNetworksRequest;
use proto::local;
use proto::local::local_networks_client::LocalNetworksClient;
use selection::prune::{KEYS, Selection};
use types::Timestamp;

use super::scopes::Scopes;

/// Remove all unused networks
#[derive(Args, Debug)]
#[command(mut_args(help("label, label! or until")))]
#[command(after_help = "Examples:
  swarmctl network prune
  swarmctl network prune --force --filter label=stage=test --filter until=24h")]
pub struct Prune {
    #[command(flatten)]
    flags: PruneFlags,
    #[command(flatten)]
    node: NodeFlag,
}

impl Prune {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        // Invalid filters are rejected before the confirmation prompt.
        Selection::new(self.flags.filters(KEYS)?, Timestamp::now())?;
        let warning = match self.node.key() {
            Some(node) => format!("This will remove all unused local networks of node {node}."),
            None => "This will remove all unused networks.".to_owned(),
        };
        if !self.flags.confirm(&warning).await? {
            return Ok(());
        }
        if self.node.key().is_some() {
            // `--node` only concerns the local networks of that node, and not those of the swarm.
            let connection = self.node.connect(host).await?;
            return self.prune_local(&connection.local_networks()?).await;
        }
        let scopes = Scopes::connect(host).await?;
        // This node is pruned first, because that works without a quorum.
        if scopes.has_local() {
            self.prune_local(scopes.local()?).await?;
        }
        if !scopes.has_manager {
            return Ok(());
        }
        let filters = self.flags.filters.iter().map(Into::into).collect();
        let pruned = scopes.swarm.prune_networks(PruneNetworksRequest { filters }).await?;
        Ok(pruned.names.into_iter().try_for_each(output::line)?)
    }

    async fn prune_local(&self, networks: &LocalNetworksClient) -> Result<(), Error> {
        let filters = self.flags.texts();
        let pruned = networks.prune(local::PruneNetworksRequest { filters }).await?;
        Ok(pruned.names.into_iter().try_for_each(output::line)?)
    }
}
