//! The compose files of a command.
//!
//! They are read in two steps. The first only finds the name of the stack. The managers then tell
//! the rules of that stack, with which the second step reads everything.

use clap::Args;
use compose::{Input, Project, Target};
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_local::compose::files::{Machine, current_directory};
use types::access::ClientRole;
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
    #[command(flatten)]
    environment: EnvironmentFlag,
    /// Include the services of a profile
    #[arg(long, value_name = "NAME")]
    profile: Vec<String>,
    /// Accept a key that has no effect in a swarm
    #[arg(long, value_name = "KEY")]
    ignore: Vec<String>,
}

#[derive(Args, Clone, Debug, Default)]
pub(super) struct EnvironmentFlag {
    /// Use the stack PROJECT-NAME, with the files compose.NAME.yaml and .env.NAME
    #[arg(long = "env", value_name = "NAME")]
    environment: Option<String>,
}

impl EnvironmentFlag {
    fn files(self, name: Option<String>, choice: Choice) -> Result<Files, Error> {
        FileFlags { environment: self, ..FileFlags::default() }.files(name, choice)
    }

    /// The name of the stack of this directory.
    pub(super) async fn default_name(self, host: &Host) -> Result<String, Error> {
        let mut files = self.files(None, Choice::StoredOr(Rules::Docker))?;
        let mut name = files.name(Rules::Docker);
        if name != files.name(Rules::Compose) {
            Box::pin(files.find_stack(&host.connect().await?)).await?;
            name = files.input.name.take();
        }
        name.ok_or_else(|| files.missing_name())
    }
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
            environment: self.environment.environment.clone(),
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

    fn missing_name(&self) -> Error {
        let other =
            self.input.environment.as_ref().map(|name| format!(", or no environment {name:.70?}"));
        Error::Usage(format!(
            "name a stack of `swarmctl stack ls`: this directory has no valid compose.yaml{}",
            other.unwrap_or_default()
        ))
    }

    /// Fails if an environment would take something from the stack of the same files without one.
    pub(super) async fn check_separation(
        mut input: Input,
        host: &Host,
        connection: &Connection,
        project: &Project,
    ) -> Result<(), Error> {
        let Some(environment) = input.environment.take() else { return Ok(()) };
        let choice = Choice::StoredOr(Rules::Compose);
        let input = Input { name: None, skips_contents: true, ..input };
        let mut files = Self { input, choice, machine: Machine::default() };
        files.input.name = files.name(Rules::Compose);
        // A deployer may not read production, and its grants keep it from what that has.
        let is_deployer = host.role()? == Some(ClientRole::Deployer);
        let stored =
            if is_deployer { Stored::default() } else { files.find_stack(connection).await? };
        if files.input.name.as_ref() == Some(&project.name) {
            let problem = format!("stack {} is that without --env: name another one", project.name);
            return Err(Error::Failed(problem));
        }
        let mut production = stored.deployed.services.clone();
        // This computer may lack the variables of production, whose deployed services then decide.
        production.extend(files.load(stored).iter().flat_map(|own| own.stack().services));
        project.check_separation(&environment, &production).map_err(|text| {
            let (problem, lines) = text.split_once('\n').unwrap_or_default();
            Error::Several(vec![Error::Failed(problem.to_owned()), Error::Advice(lines.to_owned())])
        })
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
    #[command(flatten)]
    environment: EnvironmentFlag,
}

impl StackName {
    /// The name that `swarmctl deploy` would use.
    pub(super) fn resolve_as_deploy(self) -> Result<String, Error> {
        let files = self.environment.files(self.name, Choice::StoredOr(Rules::Compose))?;
        files.name(Rules::Compose).ok_or_else(|| files.missing_name())
    }

    pub(super) async fn resolve(self, host: &Host) -> Result<String, Error> {
        match self.name {
            Some(name) => Ok(name),
            None => self.environment.default_name(host).await,
        }
    }
}
