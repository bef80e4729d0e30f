//! The compose files of a command.

use clap::Args;
use compose::{Input, Project};

use crate::commands::compose::files::{Machine, current_directory};
use crate::error::Error;

#[derive(Args, Debug)]
pub(crate) struct FileFlags {
    /// Path to a Compose file, or "-" to read from stdin [default: compose.yaml in this directory]
    #[arg(short, long, value_name = "FILE", value_delimiter = ',')]
    compose_file: Vec<String>,
    /// Include the services of a profile
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Accept a key that has no effect in a swarm
    #[arg(long, value_name = "KEY")]
    ignore: Vec<String>,
}

impl FileFlags {
    /// Reads the application. Without `name`, it is named by the files or else by the directory.
    /// With `keeps_variables`, variables such as `${TAG}` are not interpolated.
    pub(crate) fn load(
        &self,
        name: Option<String>,
        keeps_variables: bool,
    ) -> Result<Project, Error> {
        let input = Input {
            files: self.compose_file.clone(),
            directory: current_directory()?,
            name,
            profiles: self.profile.clone(),
            ignored: self.ignore.clone(),
            keeps_variables,
            ..Input::default()
        };
        Machine::default().load(&input)
    }
}
