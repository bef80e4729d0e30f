//! The compose files of a command.

use clap::Args;
use compose::{Input, Project};
use ctl_client::error::Error;
use ctl_local::compose::files::{Machine, current_directory};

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

/// The stack of a command that reads no compose files.
#[derive(Args, Debug)]
pub(super) struct StackName {
    /// Stack name [default: that of compose.yaml in this directory]
    #[arg(value_name = "STACK")]
    name: Option<String>,
}

impl StackName {
    pub(super) fn resolve(self) -> Result<String, Error> {
        self.name.map_or_else(default_name, Ok)
    }
}

/// The name that `stack deploy` gives to the stack of this directory.
pub(super) fn default_name() -> Result<String, Error> {
    let input = Input { directory: current_directory()?, ..Input::default() };
    compose::project_name(&input, &Machine::default()).ok_or_else(|| {
        let problem =
            "name a stack of `swarmctl stack ls`: this directory has no valid compose.yaml";
        Error::Usage(problem.to_owned())
    })
}
