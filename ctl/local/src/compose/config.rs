//! `swarmctl compose config`

use clap::Args;
use compose::Service;
use ctl_client::error::Error;
use ctl_client::output;
use itertools::Itertools as _;

use super::project::ProjectFlags;

/// Print the merged and checked Compose files
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose config
  swarmctl compose --env-file production.env config --images")]
pub(super) struct Config {
    /// Only print the names of the images
    #[arg(long)]
    images: bool,
    /// Only print the keys of the networks
    #[arg(long)]
    networks: bool,
    /// Only check the files
    #[arg(short, long)]
    quiet: bool,
    /// Only print the names of the enabled services
    #[arg(long)]
    services: bool,
    /// Only print the keys of the volumes
    #[arg(long)]
    volumes: bool,
}

impl Config {
    pub(super) fn run(self, flags: &ProjectFlags) -> Result<(), Error> {
        let project = flags.read()?;
        let services = project.start_order().into_iter();
        let lines: Vec<&str> = if self.images {
            services.map(Service::image).sorted().dedup().collect()
        } else if self.services {
            services.map(|service| service.name.as_str()).collect()
        } else if self.networks {
            project.keys("networks")
        } else if self.volumes {
            project.keys("volumes")
        } else if self.quiet {
            vec![]
        } else {
            return Ok(output::write(&project.to_yaml())?);
        };
        Ok(lines.into_iter().try_for_each(output::line)?)
    }
}
