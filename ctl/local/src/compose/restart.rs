//! `swarmctl compose restart`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;

use super::application::Timeout;
use super::project::{ProjectFlags, is_selected, selected_services};
use crate::container::ls::is_running;

/// Restart the containers of an application, without changes of its files
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose restart
  swarmctl compose restart web

Running services restart too if they depend on these with \"restart: true\", link to them or share
their namespaces.")]
pub(super) struct Restart {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Do not restart the services that depend on these
    #[arg(long)]
    no_deps: bool,
    #[command(flatten)]
    timeout: Timeout,
}

impl Restart {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let application = flags.open_without_secrets(host, &self.services).await?;
        let with_dependencies = false;
        let selected = selected_services(&application.project, &self.services, with_dependencies);
        application.check_volume_owners(&selected).await?;
        let mut restarted: Vec<&str> = vec![];
        for service in application.project.start_order() {
            let mut containers = application.containers_of(&service.name).await?;
            // Whether the service `name` has restarted, and this one must restart with it.
            let is_trigger = |name: &str| restarted.contains(&name) && service.restarts_with(name);
            if !is_selected(&self.services, &service.name) {
                if self.no_deps || !restarted.iter().any(|name| service.restarts_with(name)) {
                    continue;
                }
                containers.retain(is_running);
            }
            if containers.is_empty() {
                continue;
            }
            // A restarted dependency must first fulfill its condition again, such as being healthy.
            for dependency in service.dependencies() {
                if is_trigger(&dependency.service) {
                    application.wait_for_dependency(dependency).await?;
                }
            }
            for container in &containers {
                application.restart(container, self.timeout).await?;
            }
            restarted.push(&service.name);
        }
        Ok(())
    }
}
