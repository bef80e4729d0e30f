//! The files of an application, and flags that select them.

use clap::Args;
use compose::{Dialect, Input, Project, Service};

use super::files::load;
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
    pub(super) fn load(&self, services: &[String]) -> Result<Project, Error> {
        let list = |given: &[String], variable, separator| match given.is_empty() {
            true => {
                let list = std::env::var(variable).unwrap_or_default();
                let list = list.split(separator).filter(|it| !it.is_empty());
                list.map(str::to_owned).collect()
            }
            false => given.to_vec(),
        };
        let project = load(Input {
            files: list(&self.file, "COMPOSE_FILE", ':'),
            dialect: Dialect::Compose,
            name: self.project_name.clone(),
            profiles: list(&self.profile, "COMPOSE_PROFILES", ','),
            services: services.to_vec(),
            ignored: self.ignore.clone(),
            ..Input::default()
        })?;
        for name in services {
            select(&project, name)?;
        }
        Ok(project)
    }

    /// The name of the project if the user sets it. Some commands need no files then.
    pub(super) fn given_name(&self) -> Option<&str> {
        self.project_name.as_deref()
    }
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
