//! `swarmctl compose run`

use std::io::IsTerminal as _;
use std::sync::Arc;

use clap::Args;
use compose::{Container, ONE_OFF_LABEL};
use types::TaskId;
use types::id::OsRandom;
use types::local::RestartPolicy;

use super::contents;
use super::interrupts::Interrupts;
use super::plan::UpOptions;
use super::project::{ProjectFlags, select};
use crate::commands::build::project::build;
use crate::commands::container::foreground;
use crate::connection::connect::Host;
use crate::connection::session::{DetachKeys, SessionOptions};
use crate::error::Error;
use crate::flags::parse::env;
use crate::output;

/// Length of the random part of a name.
const SUFFIX_LEN: usize = 12;

/// Run a one-off command in a new container of a service
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose run --rm app ./manage.py migrate
  swarmctl compose run --rm --no-deps -e DEBUG=1 app sh

The exit code is that of the command. The container publishes no ports, so that it can run beside
those of the service.")]
pub(super) struct Run {
    /// Run the container in the background and print its ID
    #[arg(short, long)]
    detach: bool,
    /// Key sequence for detaching from the terminal
    #[arg(long, value_name = "KEYS", default_value = "ctrl-p,ctrl-q")]
    detach_keys: DetachKeys,
    /// Overwrite the entrypoint of the image with a program
    #[arg(long, value_name = "PROGRAM")]
    entrypoint: Option<String>,
    /// Set environment variables
    #[arg(short, long, value_name = "NAME[=VALUE]")]
    env: Vec<String>,
    /// Assign a name to the container [default: a random name]
    #[arg(long)]
    name: Option<String>,
    /// Use existing images instead of building them
    #[arg(long)]
    no_build: bool,
    /// Do not start the services that this one depends on
    #[arg(long)]
    no_deps: bool,
    /// Do not allocate a pseudo-TTY
    #[arg(short = 'T', long)]
    no_tty: bool,
    /// Remove the container and its unnamed volumes when it exits
    #[arg(long)]
    rm: bool,
    /// Publish the ports of the service
    #[arg(short = 'P', long)]
    service_ports: bool,
    /// Username or UID
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "PATH")]
    workdir: Option<String>,
    /// Service name
    service: String,
    /// Command with its arguments [default: that of the service]
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    command: Vec<String>,
}

impl Run {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        let services = [self.service.clone()];
        let application = flags.open(host, &services).await?;
        let (connection, project) = (&application.connection, &application.project);
        let service = select(project, &self.service)?;
        let needed = project.with_dependencies(&services);
        for other in needed
            .iter()
            .filter(|other| !self.no_build && (!self.no_deps || other.name == service.name))
        {
            build(connection, project, other, &[]).await?;
        }
        application.prepare().await?;
        let mut interrupts = Interrupts::new()?;
        if !self.no_deps {
            let mut needed = needed;
            needed.retain(|other| other.name != service.name);
            let turn = interrupts.cancel(application.take_turn()).await?;
            let options = UpOptions::default();
            application.up(&needed, &options, &mut interrupts).await?;
            drop(turn);
            for dependency in service.dependencies() {
                interrupts.cancel(application.wait_for(dependency)).await?;
            }
        }
        let has_terminal = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
        let has_terminal = has_terminal && !self.no_tty && !self.detach;
        let is_detached = self.detach;
        let detach_keys = self.detach_keys.clone();
        let end = foreground::end(self.rm, false);
        let mut container = project.container(service, 1);
        self.apply(&project.name, &mut container, has_terminal)?;
        contents::write(&project.name, &mut container)?;
        let mut image = application.image(service, false)?;
        interrupts.cancel(image.pull_always()).await?;
        let created = interrupts.cancel(application.create(&mut image, container));
        let id = created.await?.id;
        if is_detached {
            foreground::start(connection, &id).await?;
            return Ok(output::line(id)?);
        }
        let options = SessionOptions {
            has_input: true,
            has_terminal,
            detach_keys,
            forwards_signals: !has_terminal,
        };
        let ended = foreground::run(connection, &id, options, vec![], end).await?;
        ended.into_exit()
    }

    /// Changes a container of the service to one with its own name and command.
    fn apply(
        self,
        project: &str,
        container: &mut Container,
        has_terminal: bool,
    ) -> Result<(), Error> {
        let random = TaskId::generate(&mut OsRandom).to_string();
        let name = format!("{project}-{}-run-{}", self.service, &random[..SUFFIX_LEN]);
        container.name = self.name.unwrap_or(name);
        let spec = &mut container.spec;
        spec.restart = RestartPolicy::default();
        spec.auto_remove = self.rm;
        if !self.service_ports {
            spec.ports.clear();
            spec.port_ranges.clear();
        }
        for network in &mut spec.networks {
            // Other containers must not find this one under the name or address of the service.
            network.aliases.clear();
            network.ips.clear();
            network.link_local_ips.clear();
            network.mac_address.clear();
        }
        let task = &mut Arc::make_mut(&mut spec.task).container;
        task.labels
            .insert(ONE_OFF_LABEL.to_owned(), "True".to_owned());
        task.tty = has_terminal;
        task.open_stdin = !self.detach;
        if !self.command.is_empty() {
            task.args = self.command;
        }
        if let Some(program) = self.entrypoint {
            task.command = vec![program];
        }
        if let Some(user) = self.user {
            task.user = user;
        }
        if let Some(directory) = self.workdir {
            task.dir = directory.into();
        }
        let given = env::all(&[], &self.env, |name| std::env::var(name).ok())?;
        task.env = env::merge(std::mem::take(&mut task.env).into_iter().chain(given));
        Ok(())
    }
}
