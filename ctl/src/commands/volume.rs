//! `swarmctl volume`: volumes of the local node.

mod create;
pub(crate) mod inspect;
mod ls;
mod prune;
mod rm;
mod update;

use clap::Subcommand;
use proto::daemon::{ListVolumesRequest, Volume};
use types::volume::{ANONYMOUS_LABEL, LOCAL_DRIVER};

use crate::connection::connect::{Connection, Host};
use crate::error::Error;
use crate::flags::filter::Filters;

/// The subcommands of `swarmctl volume`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Create(create::Create),
    Inspect(inspect::Inspect),
    #[command(alias = "list")]
    Ls(ls::Ls),
    Prune(prune::Prune),
    #[command(alias = "remove")]
    Rm(rm::Rm),
    Update(update::Update),
}

impl Command {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Create(command) => command.run(host).await,
            Self::Inspect(command) => command.run(host).await,
            Self::Ls(command) => command.run(host).await,
            Self::Prune(command) => command.run(host).await,
            Self::Rm(command) => command.run(host).await,
            Self::Update(command) => command.run(host).await,
        }
    }
}

/// Whether a volume matches the filters `dangling`, `driver`, `label`, `label!` and `name`.
fn matches(volume: &Volume, filters: &Filters<'_>) -> bool {
    filters.flag("dangling", volume.tasks.is_empty())
        && filters.any("driver", |value| volume.driver == value)
        && filters.any("name", |value| volume.name.contains(value))
        && filters.labels("label", &volume.labels)
        && filters.no_labels("label!", &volume.labels)
}

/// Whether pruning removes a volume once it is unused. Without `all`, it must have been created without a name.
/// The daemon never prunes volumes of plugins and those with options.
pub(crate) fn is_prunable(volume: &Volume, all: bool) -> bool {
    let has_own_files = volume.driver == LOCAL_DRIVER && volume.options.is_empty();
    has_own_files && (all || volume.labels.contains_key(ANONYMOUS_LABEL))
}

/// The names of the prunable volumes that no task uses and that match the filters.
pub(crate) async fn unused(
    connection: &Connection,
    all: bool,
    filters: &Filters<'_>,
) -> Result<Vec<String>, Error> {
    let mut client = connection.volumes()?;
    let list = client.list(ListVolumesRequest::default()).await?;
    let mut volumes = list.into_inner().volumes;
    volumes.retain(|volume| {
        volume.tasks.is_empty() && is_prunable(volume, all) && matches(volume, filters)
    });
    Ok(volumes.into_iter().map(|volume| volume.name).collect())
}

/// Docker's name for the nodes that reach the data.
fn scope(volume: &Volume) -> &'static str {
    if volume.is_shared { "global" } else { "local" }
}
