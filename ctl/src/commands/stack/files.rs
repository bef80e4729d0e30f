//! The compose files of a command.
//!
//! They are read in two steps. The first only finds the name of the stack. The managers then tell
//! the rules of that stack, with which the second step reads everything.

use clap::Args;
use compose::{Input, Project, Target};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_local::compose::files::{Machine, current_directory};
use types::stack::Rules;

use super::stored::{Choice, Stored};

#[derive(Args, Debug, Default)]
pub(crate) struct FileFlags {
    /// Path to a Compose file, or "-" to read from stdin [default: compose.yaml in this directory]
    #[arg(short, long, value_name = "FILE", value_delimiter = ',')]
    compose_file: Vec<String>,
    /// Read variables from this file instead of .env
    #[arg(long, value_name = "FILE")]
    env_file: Vec<String>,
    /// Include the services of a profile
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Accept a key that has no effect in a swarm
    #[arg(long, value_name = "KEY")]
    ignore: Vec<String>,
}

impl FileFlags {
    /// Without `name`, the application is named by the files or else by the directory.
    pub(super) fn files(&self, name: Option<String>, choice: Choice) -> Result<Files, Error> {
        if let Some(file) =
            name.as_ref().filter(|name| name.ends_with(".yaml") || name.ends_with(".yml"))
        {
            // All commands accept `-c`, but the help of `deploy` only has `-f`.
            let flag = if choice == Choice::StoredOr(Rules::Compose) { "-f" } else { "-c" };
            return Err(Error::Failed(format!(
                "{file:?} is not a valid name of a stack: select a file with `{flag} {file}`"
            )));
        }
        let input = Input {
            files: self.compose_file.clone(),
            directory: current_directory()?,
            env_files: self.env_file.clone(),
            name,
            profiles: self.profile.clone(),
            ignored: self.ignore.clone(),
            ..Input::default()
        };
        Ok(Files { input, choice, machine: Machine::default() })
    }
}

pub(super) struct Files {
    pub(super) input: Input,
    choice: Choice,
    machine: Machine,
}

impl Files {
    /// The name of the stack under these rules; `None` if the files cannot be read.
    fn name(&self, rules: Rules) -> Option<String> {
        let input = Input { target: Target::Stack(rules), ..self.input.clone() };
        input.name.clone().or_else(|| compose::project_name(&input, &self.machine))
    }

    /// Settles the name of the stack, and returns what the managers know about it.
    pub(super) async fn find_stack(&mut self, connection: &Connection) -> Result<Stored, Error> {
        let mut name = self.name(self.choice.rules(None));
        let mut stored = match &name {
            Some(name) => Stored::read(connection, name).await?,
            None => Stored::default(),
        };
        // Compose's rules can derive another name, as from an override file. The `stack` commands
        // still find the stack that `swarmctl deploy` has created in this directory.
        if self.choice.is_of_stack_command()
            && stored.rules != Some(Rules::Docker)
            && let Some(other_name) = self.name(Rules::Compose)
            && name.as_ref() != Some(&other_name)
        {
            match Stored::read(connection, &other_name).await {
                Ok(other) if other.rules == Some(Rules::Compose) => {
                    name = Some(other_name);
                    stored = other;
                }
                // A deployer cannot mean a stack to which it has no access.
                Err(error) if !error.has_code(tonic::Code::PermissionDenied) => return Err(error),
                Ok(_) | Err(_) => {}
            }
        }
        self.input.name = name;
        Ok(stored)
    }

    /// Whether the stack only has the name of the directory. [`Self::find_stack`] hides that.
    pub(super) fn is_named_by_directory(&self) -> bool {
        let input = Input { target: Target::Stack(self.choice.rules(None)), ..self.input.clone() };
        input.name.is_none() && compose::is_named_by_directory(&input, &self.machine)
    }

    /// Reads the application. The caller prints its warnings.
    pub(super) fn load(self, stored: Stored) -> Result<Project, Error> {
        let target = Target::Stack(self.choice.rules(stored.rules));
        self.machine.load_quietly(&Input { target, deployed: stored.deployed, ..self.input })
    }
}

/// The stack of a command that reads no compose files.
#[derive(Args, Clone, Debug)]
pub(super) struct StackName {
    /// Stack name [default: that of compose.yaml in this directory]
    #[arg(value_name = "STACK")]
    name: Option<String>,
}

impl StackName {
    /// The name that `swarmctl deploy` would use.
    pub(super) fn resolve_as_deploy(self) -> Result<String, Error> {
        let files = FileFlags::default().files(self.name, Choice::StoredOr(Rules::Compose))?;
        files.name(Rules::Compose).ok_or_else(missing_name)
    }

    pub(super) async fn resolve(self, host: &Host) -> Result<String, Error> {
        match self.name {
            Some(name) => Ok(name),
            None => default_name(host).await,
        }
    }
}

/// The name of the stack of this directory.
pub(super) async fn default_name(host: &Host) -> Result<String, Error> {
    let mut files = FileFlags::default().files(None, Choice::StoredOr(Rules::Docker))?;
    let mut name = files.name(Rules::Docker);
    if name != files.name(Rules::Compose) {
        Box::pin(files.find_stack(&host.connect().await?)).await?;
        name = files.input.name;
    }
    name.ok_or_else(missing_name)
}

fn missing_name() -> Error {
    let problem = "name a stack of `swarmctl stack ls`: this directory has no valid compose.yaml";
    Error::Usage(problem.to_owned())
}
