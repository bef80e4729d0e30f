//! The files of an application, and flags that select them.

use clap::Args;
use compose::{Dialect, Input, PROJECT_LABEL, Project, Service};

use super::application::{Application, all_containers};
use super::files::{Machine, current_directory};
use super::{network, volumes};
use crate::connection::connect::Host;
use crate::error::Error;

#[derive(Args, Debug)]
pub(super) struct ProjectFlags {
    /// Compose file, or "-" for standard input [env: COMPOSE_FILE] [default: compose.yaml in this
    /// directory or above]
    #[arg(short, long, value_name = "FILE")]
    file: Vec<String>,
    /// Project name [env: COMPOSE_PROJECT_NAME] [default: that in the file or of the directory]
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,
    /// Include the services of a profile [env: COMPOSE_PROFILES]
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Accept a key that has no effect here
    #[arg(long, value_name = "KEY")]
    ignore: Vec<String>,
}

impl ProjectFlags {
    /// Reads the application. The named services are included without their profiles.
    pub(super) async fn open(
        &self,
        host: &Host,
        services: &[String],
    ) -> Result<Application, Error> {
        let (machine, mut input) = (Machine::default(), self.input(services)?);
        if let Some(name) = compose::project_name(&input, &machine) {
            input.name = Some(name_on_node(host, name).await?);
        }
        let project = machine.load(&input)?;
        for name in services {
            select(&project, name)?;
        }
        let connection = host.connect().await?;
        Ok(Application {
            connection,
            project,
        })
    }

    /// The name of the project if the user sets it. Some commands need no files then.
    pub(super) async fn given_name(&self, host: &Host) -> Result<Option<String>, Error> {
        match self.project_name.clone() {
            Some(name) => name_on_node(host, name).await.map(Some),
            None => Ok(None),
        }
    }

    pub(super) fn selects_files(&self) -> bool {
        !self.file.is_empty()
    }

    /// Whether the user has selected files or the directory has some, valid or not.
    pub(super) fn has_files(&self) -> Result<bool, Error> {
        Ok(compose::has_files(&self.input(&[])?, &Machine::default()))
    }

    fn input(&self, services: &[String]) -> Result<Input, Error> {
        Ok(Input {
            files: self.file.clone(),
            directory: current_directory()?,
            dialect: Dialect::Compose,
            name: self.project_name.clone(),
            profiles: self.profile.clone(),
            services: services.to_vec(),
            ignored: self.ignore.clone(),
            ..Input::default()
        })
    }
}

/// The name in lower case, as in Docker Compose. Earlier releases have kept capitals, and their projects must
/// find their containers and volumes.
async fn name_on_node(host: &Host, written: String) -> Result<String, Error> {
    let lower = written.to_ascii_lowercase();
    if lower == written {
        return Ok(lower);
    }
    let connection = host.connect().await?;
    if connection.local_containers().is_err() {
        // A remote client can only build.
        return Ok(written);
    }
    let containers = all_containers(&connection).await?;
    let volumes = volumes::list(&connection).await?;
    let networks = network::list(&connection).await?;
    let labels = containers
        .iter()
        .map(|container| container.labels.get(PROJECT_LABEL));
    let labels = labels.chain(
        volumes
            .iter()
            .map(|volume| volume.labels.get(PROJECT_LABEL)),
    );
    let labels = labels.chain(
        networks
            .iter()
            .map(|network| network.spec.labels.get(PROJECT_LABEL)),
    );
    let projects: Vec<&String> = labels.flatten().collect();
    // A volume that the user has created or restored has no label.
    let prefix = format!("{written}_");
    let has_volume = volumes
        .iter()
        .any(|volume| volume.name.starts_with(&prefix));
    let exists = projects.contains(&&written) || has_volume && !projects.contains(&&lower);
    Ok(if exists { written } else { lower })
}

/// The service with this name.
pub(super) fn select<'p>(project: &'p Project, name: &str) -> Result<&'p Service, Error> {
    let mut services = project.services.iter();
    services
        .find(|service| service.name == name)
        .ok_or_else(|| {
            let names = project.services.iter().map(|service| service.name.as_str());
            let names = names.collect::<Vec<_>>().join(", ");
            Error::Usage(format!("service {name:?} does not exist: use {names}"))
        })
}
