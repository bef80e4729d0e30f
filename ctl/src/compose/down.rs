//! `swarmctl compose down`

use clap::Args;
use compose::{PROJECT_LABEL, Project};
use proto::daemon::{ListVolumesRequest, RemoveVolumeRequest};
use tokio::task::JoinSet;

use super::application::{containers, remove, service_of};
use super::project::ProjectFlags;
use super::{contents, network};
use crate::connect::{Connection, Host};
use crate::error::Error;
use crate::output;

/// Stop and remove the containers and networks of an application
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose down
  swarmctl compose -p test down --volumes")]
pub(super) struct Down {
    /// Remove the volumes of the application too, with their data
    #[arg(short, long)]
    volumes: bool,
    /// No effect: containers of all services are removed
    #[arg(long, hide = true)]
    remove_orphans: bool,
}

impl Down {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let (name, project) = match (flags.load(&[]), flags.given_name()) {
            (Ok(project), _) => (project.name.clone(), Some(project)),
            (Err(_), Some(name)) => (name.to_owned(), None),
            (Err(error), None) => return Err(error),
        };
        let connection = host.connect().await?;
        let mut remaining = containers(&connection, &name).await?;
        // Dependents stop first. Without files, all stop at once.
        let levels = project
            .as_ref()
            .map_or_else(Vec::new, Project::start_levels);
        for level in levels.into_iter().rev() {
            let is_in_level = |name: &str| level.iter().any(|it| it.name == name);
            let (stopped, others) = { remaining.into_iter() }
                .partition(|container| service_of(container).is_some_and(is_in_level));
            remaining = others;
            remove_all(&connection, stopped, self.volumes).await?;
        }
        remove_all(&connection, remaining, self.volumes).await?;
        network::remove(&connection, &name).await?;
        if self.volumes {
            remove_volumes(&connection, &name).await?;
        }
        contents::remove(&name)
    }
}

async fn remove_all(
    connection: &Connection,
    containers: Vec<proto::local::Container>,
    with_volumes: bool,
) -> Result<(), Error> {
    let mut removals = JoinSet::new();
    for container in containers {
        let connection = connection.clone();
        removals.spawn(async move { remove(&connection, &container, with_volumes).await });
    }
    let mut errors = vec![];
    while let Some(removed) = removals.join_next().await {
        let removed = removed.unwrap_or_else(|error| Err(Error::Failed(error.to_string())));
        errors.extend(removed.err());
    }
    Error::join(errors)
}

async fn remove_volumes(connection: &Connection, project: &str) -> Result<(), Error> {
    let mut volumes = connection.volumes()?;
    let listed = volumes.list(ListVolumesRequest::default()).await?;
    for volume in listed.into_inner().volumes {
        if volume
            .labels
            .get(PROJECT_LABEL)
            .is_some_and(|it| it == project)
        {
            let name = volume.name;
            volumes
                .remove(RemoveVolumeRequest { name: name.clone() })
                .await?;
            output::note(format_args!("Volume {name} removed"));
        }
    }
    Ok(())
}
