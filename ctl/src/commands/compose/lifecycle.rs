//! `swarmctl compose start`, `stop`, `kill` and `rm`

use clap::Args;
use compose::Project;
use proto::local::Container;

use super::application::{AnonymousVolumes, Application, Timeout, remove, service_of};
use super::change::start;
use super::existing::Existing;
use super::project::ProjectFlags;
use crate::commands::container::ls::is_running;
use crate::connection::connect::Host;
use crate::error::Error;
use crate::output;

/// Start the existing containers of an application
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose start
  swarmctl compose start web")]
pub(super) struct Start {
    /// Services to start with their dependencies [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// Stop the containers of an application without removing them
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose stop
  swarmctl compose stop --timeout 60 db")]
pub(super) struct Stop {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    timeout: Timeout,
}

/// Send a signal to the containers of an application
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose kill
  swarmctl compose kill --signal SIGHUP web")]
pub(super) struct Kill {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Signal to send
    #[arg(short, long, default_value = "SIGKILL")]
    signal: String,
}

/// Remove the stopped containers of an application
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose rm
  swarmctl compose rm --stop --force web")]
pub(super) struct Rm {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
    /// Stop and remove running containers too
    #[arg(short, long)]
    stop: bool,
    /// Remove the unnamed volumes of the containers too
    #[arg(short, long)]
    volumes: bool,
}

impl Start {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let (all, project) = Existing::with_project(host, flags, &self.services).await?;
        let existing = all.only(&self.needed_services(project.as_ref()));
        if existing.containers().next().is_none() {
            let problem = "there are no containers to start: run \"swarmctl compose up -d\"";
            return Err(Error::Failed(problem.to_owned()));
        }
        // Fails if a service that the user has named has no container.
        for service in &self.services {
            existing.container(service, None)?;
        }
        // Without the compose files, the dependencies are unknown, and nothing is awaited.
        let application =
            project.map(|project| Application { connection: existing.connection.clone(), project });
        for container in existing.containers().filter(|container| !is_running(container)) {
            if let Some(application) = &application {
                let services = application.project.services.iter();
                let own_service =
                    services.filter(|service| service_of(container) == Some(service.name.as_str()));
                for dependency in own_service.flat_map(compose::Service::dependencies) {
                    application.wait_for(dependency).await?;
                }
            }
            start(&existing.connection, &container.id, &container.name).await?;
        }
        Ok(())
    }

    /// The named services with those that they depend on. An empty list selects all services.
    fn needed_services(&self, project: Option<&Project>) -> Vec<String> {
        match project {
            Some(project) if !self.services.is_empty() => {
                let needed_services = project.with_dependencies(&self.services).into_iter();
                needed_services.map(|service| service.name.clone()).collect()
            }
            Some(_) | None => self.services.clone(),
        }
    }
}

impl Stop {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let existing = Existing::find(host, flags, &self.services).await?;
        existing.stop(self.timeout).await
    }
}

impl Kill {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let existing = Existing::find(host, flags, &self.services).await?;
        existing.kill(&self.signal).await
    }
}

impl Rm {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let existing = Existing::find(host, flags, &self.services).await?;
        let is_removed = |container: &&Container| self.stop || !is_running(container);
        let removed: Vec<&Container> = existing.containers().filter(is_removed).collect();
        if removed.is_empty() {
            output::note("No stopped containers");
            return Ok(());
        }
        let names: Vec<&str> = removed.iter().map(|old| old.name.as_str()).collect();
        let question = format!("This will remove {}.", names.join(", "));
        if !self.force && !output::confirm(&question)? {
            return Ok(());
        }
        if self.stop {
            existing.stop(Timeout::default()).await?;
        }
        let anonymous = AnonymousVolumes::of_flag(self.volumes);
        let mut errors = vec![];
        for container in removed.into_iter().rev() {
            errors.extend(remove(&existing.connection, container, anonymous).await.err());
        }
        Error::join(errors)
    }
}
