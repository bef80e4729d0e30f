//! `swarmctl compose start`, `stop`, `kill` and `rm`

use clap::Args;
use compose::Project;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::local::Container;

use super::application::{AnonymousVolumes, Application, Timeout, remove, service_of};
use super::change::start;
use super::existing::Existing;
use super::hooks::post_start;
use super::project::{ProjectFlags, find_service};
use crate::container::ls::is_running;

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
        // The names only enable profiles and are checked: `all` has the containers of all services.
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
        let stopped = existing.containers().filter(|container| !is_running(container));
        let mounted = stopped.flat_map(|container| container.mounts.clone()).collect();
        super::volumes::check_owners(&existing.connection, project.as_ref(), &mounted).await?;
        // Without the compose files, the dependencies are unknown, and nothing is awaited.
        let application =
            project.map(|project| Application { connection: existing.connection.clone(), project });
        for container in existing.containers().filter(|container| !is_running(container)) {
            if let Some(application) = &application
                && let Some(name) = service_of(container)
                && let Ok(service) = find_service(&application.project, name)
            {
                for dependency in service.dependencies() {
                    application.wait_for_dependency(dependency).await?;
                }
            }
            start(&existing.connection, &container.id, &container.name).await?;
            if let Some(hooks) = existing.hooks_of(container) {
                post_start(&existing.connection, &hooks.post_start, &container.id, &container.name)
                    .await?;
            }
        }
        Ok(())
    }

    /// The named services with those that they depend on. An empty list selects all services.
    fn needed_services(&self, project: Option<&Project>) -> Vec<String> {
        match project {
            Some(project) if !self.services.is_empty() => {
                let needed = project.with_dependencies(&self.services).into_iter();
                needed.map(|service| service.name.clone()).collect()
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
        let should_remove = |container: &&Container| self.stop || !is_running(container);
        let to_remove: Vec<&Container> = existing.containers().filter(should_remove).collect();
        if to_remove.is_empty() {
            output::note("No stopped containers");
            return Ok(());
        }
        let names: Vec<&str> = to_remove.iter().map(|container| container.name.as_str()).collect();
        let question = format!("This will remove {}.", names.join(", "));
        if !self.force && !output::confirm(&question).await? {
            return Ok(());
        }
        if self.stop {
            existing.stop(Timeout::default()).await?;
        }
        let anonymous = AnonymousVolumes::of_flag(self.volumes);
        let mut errors = vec![];
        // Dependents are removed first.
        for container in to_remove.into_iter().rev() {
            errors.extend(remove(&existing.connection, container, anonymous).await.err());
        }
        Error::join(errors)
    }
}
