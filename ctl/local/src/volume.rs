//! `swarmctl volume`: volumes of a node.

pub mod all_nodes;
mod create;
mod export;
mod import;
pub mod inspect;
mod ls;
pub mod mv;
pub mod paths;
mod prune;
pub mod restore;
mod rm;
pub mod trash;
mod update;

use clap::Subcommand;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::filter::Filters;
use ctl_client::output;
use proto::daemon::{ListVolumesRequest, Volume};
use selection::volume::Candidate;
use types::volume_owner::Ownership;

/// The subcommands of `swarmctl volume`.
#[boxed::subcommands]
#[derive(Debug, Subcommand)]
pub enum Command {
    Create(create::Create),
    Export(export::Export),
    Import(import::Import),
    Inspect(inspect::Inspect),
    #[command(alias = "list")]
    Ls(ls::Ls),
    #[command(alias = "mv")]
    Move(mv::Move),
    Prune(prune::Prune),
    Restore(restore::Restore),
    #[command(alias = "remove")]
    Rm(rm::Rm),
    Trash(trash::TrashCommand),
    Update(update::Update),
}

pub(crate) async fn list(connection: &Connection) -> Result<Vec<Volume>, Error> {
    Ok(connection.volumes()?.list(ListVolumesRequest::default()).await?.volumes)
}

/// The properties of a volume that filters compare.
pub fn filter_properties(volume: &Volume) -> Candidate<'_> {
    Candidate {
        name: &volume.name,
        driver: &volume.driver,
        options: &volume.options,
        labels: &volume.labels,
        is_used: !volume.tasks.is_empty() || volume.ownership().keeps(&volume.labels),
    }
}

/// Why only `volume rm` removes a volume, even if no container uses it.
pub(crate) fn reason_to_keep(volume: &Volume) -> Option<String> {
    let ownership = volume.ownership();
    ownership.keeps(&volume.labels).then(|| match ownership.holder(&volume.labels) {
        Some(holder) => format!("it belongs to {holder}"),
        None if ownership == Ownership::Former => {
            "a service owned it when this machine left its swarm".to_owned()
        }
        None => "the node does not know yet whether a service owns it".to_owned(),
    })
}

/// The names of the unused volumes that pruning with these filters removes. Without
/// `includes_named`, only anonymous volumes count. Prints a note on each unused volume that stays.
#[boxed::local_future]
pub async fn prunable_names(
    connection: &Connection,
    includes_named: bool,
    filters: &Filters<'_>,
) -> Result<Vec<String>, Error> {
    let mut volumes = list(connection).await?;
    for volume in &volumes {
        let unowned = Candidate { is_used: !volume.tasks.is_empty(), ..filter_properties(volume) };
        if unowned.is_pruned(includes_named, filters)
            && let Some(reason) = reason_to_keep(volume)
        {
            output::note(format_args!("Volume {} remains: {reason}", volume.name));
        }
    }
    volumes.retain(|volume| filter_properties(volume).is_pruned(includes_named, filters));
    Ok(volumes.into_iter().map(|volume| volume.name).collect())
}

/// Docker's scope of a volume: `global` if all nodes can reach its data, otherwise `local`.
fn scope(volume: &Volume) -> &'static str {
    if volume.is_shared { "global" } else { "local" }
}
