//! `swarmctl compose down`. Here, an orphan is a container of `compose run`, or of a service that
//! the compose files no longer have.

use std::collections::BTreeSet;

use clap::Args;
use compose::Project;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use proto::local::Container;
use tokio::task::JoinSet;

use super::application::{
    AnonymousVolumes, Timeout, hooks_of, is_one_off, project_containers, remove, service_of, stop,
    warn_of_orphan,
};
use super::existing::take_in_start_order;
use super::project::{ProjectFlags, is_selected};
use super::{contents, hooks, images, network, volumes};

/// Stop and remove the containers and networks of an application
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose down
  swarmctl compose --profile '*' down --volumes --remove-orphans

Only the services of the files and of enabled profiles are removed. With --project-name and
without any file, all that the project has created is removed.")]
pub(super) struct Down {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Remove the volumes of the services too, with their data, except for external ones
    #[arg(short, long)]
    volumes: bool,
    /// Remove containers of services that are not in the files, and those of "compose run"
    #[arg(long)]
    remove_orphans: bool,
    /// Remove the images of the services too: all, or the local ones without a name in the files
    #[arg(long, value_enum, value_name = "IMAGES")]
    rmi: Option<images::Removed>,
    #[command(flatten)]
    timeout: Timeout,
}

impl Down {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let error = match flags.open_without_secrets(host, &self.services).await {
            Ok(mut application) => {
                let services = &mut application.project.services;
                services.retain(|service| is_selected(&self.services, &service.name));
                let connection = &application.connection;
                let project = &application.project;
                let name = &project.name;
                let kept_volumes = self.volumes_to_keep(flags, name)?;
                self.remove_project(connection, name, Some(project), &kept_volumes).await?;
                if let Some(selection) = self.rmi {
                    images::remove(connection, project, selection).await?;
                }
                return Ok(());
            }
            Err(error) => error,
        };
        // The files are missing or invalid. The project name is enough, unless an option needs the
        // files. Even invalid files can mark volumes as external, and those must stay.
        let needs_files = flags.has_file_flags()
            || !self.services.is_empty()
            || self.rmi.is_some()
            || (self.volumes && flags.has_files()?);
        match flags.explicit_name(host).await? {
            Some(name) if !needs_files => {
                self.remove_project(&host.connect().await?, &name, None, &[]).await
            }
            Some(_) | None => Err(error),
        }
    }

    /// For `down --volumes SERVICE`: the volumes of all other services, which must stay even if
    /// those services have no containers.
    fn volumes_to_keep(&self, flags: &ProjectFlags, name: &str) -> Result<Vec<String>, Error> {
        if !self.volumes || self.services.is_empty() {
            return Ok(vec![]);
        }
        let mut project = flags.read_all_profiles(name)?;
        project.services.retain(|service| !self.services.contains(&service.name));
        Ok(project.local_volumes().into_iter().map(|(volume_name, _)| volume_name).collect())
    }

    /// Removes the objects of the project `name`. `project` is `None` if its files cannot be read.
    async fn remove_project(
        &self,
        connection: &Connection,
        name: &str,
        project: Option<&Project>,
        kept_volumes: &[String],
    ) -> Result<(), Error> {
        let mut remaining = project_containers(connection, name).await?;
        // The containers of a group stop at once. Without files, there is only one group.
        let groups = if let Some(project) = project {
            let is_unknown = |service: &str| !project.has_service(service);
            let is_orphan = |container: &Container| {
                is_one_off(container) || service_of(container).is_some_and(is_unknown)
            };
            if self.remove_orphans {
                // The volumes of orphans stay, because the files do not say what they are for.
                let orphans = remaining.extract_if(.., |container| is_orphan(container));
                remove_all(connection, orphans.collect(), AnonymousVolumes::Keep, self.timeout)
                    .await?;
            }
            let mut levels = take_in_start_order(project, &mut remaining);
            // Dependents stop first.
            levels.reverse();
            remaining.iter().filter(|container| is_orphan(container)).for_each(warn_of_orphan);
            levels
        } else {
            vec![std::mem::take(&mut remaining)]
        };
        let all = groups.iter().flatten();
        let mounted: BTreeSet<_> = all.flat_map(|container| container.mounts.clone()).collect();
        let anonymous = AnonymousVolumes::of_flag(self.volumes);
        for group in groups {
            for container in &group {
                let of_service = project.and_then(|project| hooks_of(project, container));
                hooks::pre_stop(connection, of_service, container).await;
            }
            remove_all(connection, group, anonymous, self.timeout).await?;
        }
        network::remove(connection, name, project, &remaining).await?;
        // Remaining containers need their secrets when they start again.
        if remaining.is_empty() {
            contents::remove(name)?;
        }
        if self.volumes {
            // If only some services are removed, the volumes of the remaining containers stay.
            let users: &[Container] = if self.services.is_empty() { &[] } else { &remaining[..] };
            volumes::remove(connection, name, project, &mounted, users, kept_volumes).await?;
        }
        Ok(())
    }
}

async fn remove_all(
    connection: &Connection,
    containers: Vec<Container>,
    anonymous: AnonymousVolumes,
    timeout: Timeout,
) -> Result<(), Error> {
    let mut removals = JoinSet::new();
    for container in containers {
        let connection = connection.clone();
        removals.spawn(async move {
            stop(&connection, &container.id, timeout).await?;
            remove(&connection, &container, anonymous).await
        });
    }
    Error::join(removals.join_all().await.into_iter().filter_map(Result::err).collect())
}
