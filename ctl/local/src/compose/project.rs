//! Reads the compose project that the flags select, determines its name, and selects its services.

use std::path::PathBuf;

use clap::Args;
use compose::{Input, PROJECT_LABEL, Project, Service, Target};
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use itertools::Itertools as _;

use super::application::{Application, all_local_containers};
use super::files::{Machine, current_directory};
use super::network;

#[derive(Args, Debug)]
pub(super) struct ProjectFlags {
    /// Compose file, or "-" for standard input [env: COMPOSE_FILE] [default: compose.yaml in this
    /// directory or above]
    #[arg(short, long, value_name = "FILE")]
    file: Vec<String>,
    /// Project name [env: COMPOSE_PROJECT_NAME] [default: that in the file or of the directory]
    #[arg(short, long, value_name = "NAME")]
    project_name: Option<String>,
    /// Directory at which relative paths start [default: that of the first file]
    #[arg(long, value_name = "DIRECTORY")]
    project_directory: Option<PathBuf>,
    /// File with variables, instead of .env [env: COMPOSE_ENV_FILES]
    #[arg(long, value_name = "FILE")]
    env_file: Vec<String>,
    /// Include the services of a profile [env: COMPOSE_PROFILES]
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Accept a key that has no effect here
    #[arg(long, value_name = "KEY")]
    ignore: Vec<String>,
}

impl ProjectFlags {
    /// Reads the files and connects. The named services are enabled even if their profiles are not.
    pub(super) async fn open(
        &self,
        host: &Host,
        services: &[String],
    ) -> Result<Application, Error> {
        load_and_connect(host, self.input(services)?).await
    }

    /// Like [`Self::open`], for a command that creates no containers. It does not read the secrets,
    /// configs and environment files of services, so it also works if they are gone.
    pub(super) async fn open_without_secrets(
        &self,
        host: &Host,
        services: &[String],
    ) -> Result<Application, Error> {
        let input = Input { skips_contents: true, ..self.input(services)? };
        load_and_connect(host, input).await
    }

    /// Like [`Self::open`], with the sections `develop`.
    pub(super) async fn open_for_watch(
        &self,
        host: &Host,
        services: &[String],
    ) -> Result<Application, Error> {
        load_and_connect(host, Input { watches: true, ..self.input(services)? }).await
    }

    /// Reads the services of all profiles, for a project with this name.
    pub(super) fn read_all_profiles(&self, name: &str) -> Result<Project, Error> {
        Machine::default().load(&Input {
            name: Some(name.to_owned()),
            // This name enables all profiles.
            profiles: vec!["*".to_owned()],
            skips_contents: true,
            ..self.input(&[])?
        })
    }

    /// Reads the files without a daemon.
    pub(super) fn read(&self) -> Result<Project, Error> {
        let machine = Machine::default();
        let mut input = self.input(&[])?;
        input.name = compose::project_name(&input, &machine).map(|name| name.to_ascii_lowercase());
        machine.load(&input)
    }

    /// The name from `--project-name`, if given. With it, some commands need no files.
    pub(super) async fn explicit_name(&self, host: &Host) -> Result<Option<String>, Error> {
        match self.project_name.clone() {
            Some(name) => name_on_node(host, name).await.map(Some),
            None => Ok(None),
        }
    }

    /// Whether a flag says which compose files or variables to read.
    pub(super) fn has_file_flags(&self) -> bool {
        !self.file.is_empty() || self.project_directory.is_some() || !self.env_file.is_empty()
    }

    /// Whether the user has selected compose files or the directory has some, valid or not.
    pub(super) fn has_files(&self) -> Result<bool, Error> {
        Ok(compose::has_files(&self.input(&[])?, &Machine::default()))
    }

    fn input(&self, services: &[String]) -> Result<Input, Error> {
        // The search for files would otherwise continue in a parent directory, and find another
        // project.
        if let Some(path) = &self.project_directory
            && !path.is_dir()
        {
            let path = path.display().to_string();
            return Err(Error::Usage(format!("--project-directory {path:?} is not a directory")));
        }
        Ok(Input {
            files: self.file.clone(),
            directory: current_directory()?,
            project_directory: self.project_directory.clone(),
            env_files: self.env_file.clone(),
            target: Target::Containers,
            name: self.project_name.clone(),
            profiles: self.profile.clone(),
            services: services.to_vec(),
            ignored: self.ignore.clone(),
            ..Input::default()
        })
    }
}

async fn load_and_connect(host: &Host, mut input: Input) -> Result<Application, Error> {
    let machine = Machine::default();
    if let Some(name) = compose::project_name(&input, &machine) {
        input.name = Some(name_on_node(host, name).await?);
    }
    let project = machine.load(&input)?;
    for name in &input.services {
        // Fails for an unknown service.
        find_service(&project, name)?;
    }
    let connection = host.connect().await?;
    Ok(Application { connection, project })
}

/// The project name in lower case, as in Docker Compose. Stored projects can have capitals, so the
/// name stays as written if the node has containers, volumes or networks under that spelling.
async fn name_on_node(host: &Host, written_name: String) -> Result<String, Error> {
    let lower_name = written_name.to_ascii_lowercase();
    if lower_name == written_name {
        return Ok(lower_name);
    }
    let connection = host.connect().await?;
    if connection.local_containers().is_err() {
        // A remote client cannot list the node's objects, and can only build images.
        return Ok(written_name);
    }
    let containers = all_local_containers(&connection).await?;
    let volumes = crate::volume::list(&connection).await?;
    let networks = network::list(&connection).await?;
    let label_values = containers
        .iter()
        .map(|container| container.labels.get(PROJECT_LABEL))
        .chain(volumes.iter().map(|volume| volume.labels.get(PROJECT_LABEL)))
        .chain(networks.iter().map(|network| network.spec.labels.get(PROJECT_LABEL)));
    let projects: Vec<&String> = label_values.flatten().collect();
    // A volume that the user has created or restored has no label, so its name prefix counts too,
    // unless the project already has objects under the name in lower case.
    let prefix = format!("{written_name}_");
    let has_volume = volumes.iter().any(|volume| volume.name.starts_with(&prefix));
    let is_labeled = |name: &String| projects.contains(&name);
    let is_in_use = is_labeled(&written_name) || (has_volume && !is_labeled(&lower_name));
    Ok(if is_in_use { written_name } else { lower_name })
}

/// The named services, or all if `names` is empty, in the order in which they start.
pub(super) fn selected_services<'p>(
    project: &'p Project,
    names: &[String],
    includes_dependencies: bool,
) -> Vec<&'p Service> {
    // The method also gives the start order, so it is needed even without the dependencies.
    let mut services = project.with_dependencies(names);
    services.retain(|service| includes_dependencies || is_selected(names, &service.name));
    services
}

/// Whether the arguments of a command select a service. Without names, they select all.
pub(super) fn is_selected(names: &[String], service: &str) -> bool {
    names.is_empty() || names.iter().any(|name| name == service)
}

pub(super) fn find_service<'p>(project: &'p Project, name: &str) -> Result<&'p Service, Error> {
    project.services.iter().find(|service| service.name == name).ok_or_else(|| {
        let names = project.services.iter().map(|service| &service.name).join(", ");
        Error::Usage(format!(
            "service {name:?} does not exist, or its profile is not enabled: use {names}"
        ))
    })
}
