//! `swarmctl compose build`

use clap::Args;

use super::application::Application;
use super::project::{ProjectFlags, select};
use crate::commands::build::project::build;
use crate::connection::connect::Host;
use crate::error::Error;

/// Build the images of services
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose build
  swarmctl compose build --no-cache web")]
pub(super) struct Build {
    /// Services to build [default: all]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Do not use cache when building the image
    #[arg(long)]
    no_cache: bool,
    /// Always attempt to pull a newer version of the image
    #[arg(long)]
    pull: bool,
    /// Push service images
    #[arg(long)]
    push: bool,
}

impl Build {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let Application {
            connection,
            project,
        } = flags.open(host, &self.services).await?;
        let services = if self.services.is_empty() {
            project.services.iter().collect()
        } else {
            self.services
                .iter()
                .map(|name| select(&project, name))
                .collect::<Result<Vec<_>, _>>()?
        };
        let flags = [
            (self.no_cache, "--no-cache"),
            (self.pull, "--pull"),
            (self.push, "--push"),
        ];
        let flags: Vec<&str> = flags
            .into_iter()
            .filter_map(|(is_set, flag)| is_set.then_some(flag))
            .collect();
        for service in services {
            build(&connection, &project, service, &flags).await?;
        }
        Ok(())
    }
}
