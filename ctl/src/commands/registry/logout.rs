//! `swarmctl logout`

use clap::Args;
use ctl_client::credentials::{DOCKER_HUB, config_error};
use ctl_client::error::Error;
use ctl_client::output;
use registry::DockerConfig;

use super::login;

/// Log out from a registry
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl logout
  swarmctl logout registry.example.com")]
pub(crate) struct Logout {
    /// Host and port of the registry
    #[arg(value_name = "SERVER", default_value = DOCKER_HUB)]
    server: String,
}

impl Logout {
    pub(crate) fn run(&self) -> Result<(), Error> {
        let mut config = DockerConfig::load().map_err(|error| config_error(&error))?;
        let registry = login::registry_of_server(&self.server);
        let was_logged_in = config.erase(&registry).map_err(|error| config_error(&error))?;
        let message = if was_logged_in {
            format!("Removed the credentials for {registry}")
        } else {
            format!("Not logged in to {registry}")
        };
        Ok(output::line(message)?)
    }
}
