//! `swarmctl exec`: programs in running containers.

use std::io::IsTerminal as _;
use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::connection::session::{self, DetachKeys, Session, SessionOptions};
use ctl_client::error::Error;
use ctl_client::flags::parse::env;
use proto::containers::StartExec;

/// Execute a command in a running container
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl exec -it web.3 sh
  swarmctl exec -e LEVEL=debug -w /srv web.3 env
  tar c conf | swarmctl exec -i web.3 tar x -C /srv

The exit code is that of the command, 126 if it cannot be executed, and 127 if it does not exist.")]
pub struct Exec {
    /// Name, ID or unique ID prefix of a task, or a service with one running task
    #[arg(value_name = "TASK")]
    task: String,
    #[command(flatten)]
    options: ExecOptions,
}

impl Exec {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        self.options.run(host, &self.task).await
    }
}

pub(crate) fn has_terminal() -> bool {
    std::io::stdin().is_terminal() && std::io::stdout().is_terminal()
}

/// A command for a container, and its connection to the user.
#[derive(Args, Debug)]
pub struct ExecOptions {
    /// Command with its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    command: Vec<String>,
    /// Run the command in the background
    #[arg(short, long)]
    detach: bool,
    /// Key sequence for detaching from the terminal
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: DetachKeys,
    /// Set environment variables
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Read in a file of environment variables
    #[arg(long, value_name = "FILE")]
    env_file: Vec<PathBuf>,
    /// Connect standard input
    #[arg(short, long)]
    interactive: bool,
    /// Give extended privileges to the command
    #[arg(long)]
    privileged: bool,
    /// Allocate a pseudo-TTY
    #[arg(short, long)]
    tty: bool,
    /// Username or UID
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "PATH")]
    workdir: Option<String>,
}

impl ExecOptions {
    /// Implies `--tty` for an interactive command in the foreground if the user has a terminal.
    pub(crate) fn with_terminal(mut self) -> Self {
        self.tty |= has_terminal() && self.interactive && !self.detach;
        self
    }

    /// The request that starts the command, without standard input and without a terminal.
    pub fn start(&self) -> Result<StartExec, Error> {
        let variables = env::all(&self.env_file, &self.env, |name| std::env::var(name).ok())?;
        Ok(StartExec {
            args: self.command.clone(),
            env: variables,
            cwd: self.workdir.clone().unwrap_or_default(),
            user: self.user.clone().unwrap_or_default(),
            privileged: self.privileged,
            terminal: None,
            has_input: false,
            is_detached: self.detach,
        })
    }

    /// Executes the command in the container of a task.
    #[boxed::local_future]
    pub async fn run(self, host: &Host, task: &str) -> Result<(), Error> {
        let options = SessionOptions {
            has_input: self.interactive && !self.detach,
            has_terminal: self.tty,
            detach_keys: self.detach_keys.clone(),
            forwards_signals: true,
        };
        let advice_without_terminal = "omit --tty";
        options.check(advice_without_terminal)?;
        let start = StartExec {
            terminal: self.tty.then(session::size),
            has_input: options.has_input,
            ..self.start()?
        };
        let client = host.connect().await?.container(task)?;
        let session = Session::exec(&client, start, options).await?;
        session.run().await?.into_exit()
    }
}
