//! `swarmctl compose run`

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use compose::{Container, ONE_OFF_LABEL, Project, Service};
use ctl_client::connection::connect::Host;
use ctl_client::connection::session::{DetachKeys, SessionOptions};
use ctl_client::error::Error;
use ctl_client::flags::parse::{env, key_value};
use ctl_client::output;
use types::container_spec::Mount;
use types::id::OsRandom;
use types::local::RestartPolicy;
use types::{TaskId, Text};

use super::application::Application;
use super::interrupts::Interrupts;
use super::labels::add_contents_and_labels;
use super::plan::UpOptions;
use super::project::{ProjectFlags, find_service, selected_services};
use crate::container::foreground;
use crate::container::new::PullPolicy;

const RANDOM_SUFFIX_LEN: usize = 12;

/// Run a one-off command in a new container of a service
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose run --rm app ./manage.py migrate
  swarmctl compose run --rm --no-deps -e DEBUG=1 app sh

The exit code is that of the command. The container publishes no ports, so that it can run beside
those of the service.")]
pub(super) struct Run {
    /// Fail if the sources of an image are missing, instead of using the existing one
    #[arg(long, conflicts_with = "no_build")]
    build: bool,
    /// Add a Linux capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_add: Vec<String>,
    /// Drop a Linux capability
    #[arg(long, value_name = "CAPABILITY")]
    cap_drop: Vec<String>,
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
    /// Read in a file of environment variables
    #[arg(long, value_name = "FILE")]
    env_from_file: Vec<PathBuf>,
    /// Connect standard input, unless it is --interactive=false
    #[arg(short, long, default_value = "true")]
    interactive: bool,
    /// Container label
    #[arg(short, long, value_name = "KEY=VALUE", value_parser = key_value)]
    label: Vec<(String, String)>,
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
    /// Publish a port of the container
    #[arg(short, long, value_name = "[[IP:]PORT:]PORT")]
    publish: Vec<String>,
    /// When to download images [default: their pull_policy]
    #[arg(long, value_enum, value_name = "WHEN")]
    pull: Option<PullPolicy>,
    /// Suppress the build and pull output
    #[arg(short, long)]
    quiet: bool,
    /// Suppress the build output
    #[arg(long)]
    quiet_build: bool,
    /// Suppress the pull output
    #[arg(long)]
    quiet_pull: bool,
    /// Remove containers of services that are no longer in the files
    #[arg(long)]
    remove_orphans: bool,
    /// Remove the container and its unnamed volumes when it exits
    #[arg(long)]
    rm: bool,
    /// Publish the ports of the service
    #[arg(short = 'P', long)]
    service_ports: bool,
    /// Allocate a pseudo-TTY if the input and output are terminals, which is the default
    #[arg(short, long, default_value = "true")]
    tty: bool,
    /// Let other containers reach it under the names of the service
    #[arg(long)]
    use_aliases: bool,
    /// Username or UID
    #[arg(short, long, value_name = "USER[:GROUP]")]
    user: Option<String>,
    /// Mount a volume or a path of this machine
    #[arg(short, long, value_name = "[SOURCE:]TARGET[:OPTIONS]", value_parser = syntax::volume::volume)]
    volume: Vec<Mount>,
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
        let mut application = flags.open(host, &services).await?;
        if let Some(policy) = self.pull {
            application.set_pull_policy(policy);
        }
        let connection = &application.connection;
        let project = &application.project;
        let service = find_service(project, &self.service)?;
        let has_terminal = crate::exec::has_terminal() && self.tty && !self.no_tty && !self.detach;
        // The first container of the service is the template for this one.
        let mut container = project.container(service, 1);
        self.set_name_mounts_and_connectivity(project, &mut container)?;
        self.set_process(&mut container, has_terminal)?;
        let with_dependencies = !self.no_deps;
        let needed_services = selected_services(project, &services, with_dependencies);
        application.warn_of_unsent_files(host, &needed_services)?;
        application.check_volume_owners(&needed_services).await?;
        if !self.no_build {
            let is_quiet = self.quiet || self.quiet_build;
            application.build_images(&needed_services, self.build, is_quiet).await?;
        }
        application.check_volumes_and_create_networks().await?;
        let mut interrupts = Interrupts::new()?;
        if with_dependencies || self.remove_orphans {
            self.start_dependencies(&application, needed_services, &mut interrupts).await?;
        }
        if with_dependencies {
            for dependency in service.dependencies() {
                interrupts.cancellable(application.wait_for_dependency(dependency)).await?;
            }
        }
        add_contents_and_labels(project, service, &mut container)?;
        let image = application.image(service, self.quiet || self.quiet_pull)?;
        interrupts.cancellable(image.refresh()).await?;
        let id = interrupts.cancellable(application.create(&image, container)).await?.id;
        if self.detach {
            foreground::start(connection, &id).await?;
            return Ok(output::line(id)?);
        }
        let options = SessionOptions {
            has_input: self.interactive,
            has_terminal,
            detach_keys: self.detach_keys,
            forwards_signals: !has_terminal,
        };
        let restarts = false;
        let awaited_state = foreground::final_state(self.rm, restarts);
        let hidden_streams = vec![];
        foreground::run(connection, &id, options, hidden_streams, awaited_state).await?.into_exit()
    }

    /// Starts the dependencies. On request, it removes the containers of deleted services.
    async fn start_dependencies(
        &self,
        application: &Application,
        mut needed_services: Vec<&Service>,
        interrupts: &mut Interrupts,
    ) -> Result<(), Error> {
        needed_services.retain(|other| other.name != self.service);
        let _lock = interrupts.cancellable(application.lock_project()).await?;
        let mut options =
            UpOptions { is_quiet: self.quiet || self.quiet_pull, ..UpOptions::default() };
        if self.remove_orphans {
            options.orphans = application.orphans().await?;
        }
        application.up(&needed_services, &options, interrupts).await
    }

    /// Adds the mounts of the flags, and avoids conflicts with the containers of the service.
    fn set_name_mounts_and_connectivity(
        &self,
        project: &Project,
        container: &mut Container,
    ) -> Result<(), Error> {
        // A task ID only serves as a source of random characters.
        let random = TaskId::generate(&mut OsRandom).to_string();
        let default_name =
            format!("{}-{}-run-{}", project.name, self.service, &random[..RANDOM_SUFFIX_LEN]);
        container.name = self.name.clone().unwrap_or(default_name);
        for mount in &self.volume {
            project.add_mount(container, mount.clone());
        }
        let spec = &mut container.spec;
        if !self.service_ports {
            spec.ports.clear();
            spec.port_ranges.clear();
        }
        for text in &self.publish {
            spec.publish(syntax::port::ports(text).map_err(|problem| {
                Error::Usage(format!("invalid value {text:?} for --publish: {problem}"))
            })?);
        }
        for network in &mut spec.networks {
            // Other containers must not find this one under the name or address of the service.
            if !self.use_aliases {
                network.aliases.clear();
            }
            network.ips.clear();
            network.link_local_ips.clear();
            network.mac_address.clear();
        }
        Ok(())
    }

    /// Makes the container run the command once, with the settings and labels of the flags.
    fn set_process(&self, container: &mut Container, has_terminal: bool) -> Result<(), Error> {
        let spec = &mut container.spec;
        spec.restart = RestartPolicy::default();
        spec.auto_remove = self.rm;
        let settings = &mut Arc::make_mut(&mut spec.task).container;
        settings.labels.extend(self.label.iter().cloned());
        settings.labels.insert(ONE_OFF_LABEL.to_owned(), "True".to_owned());
        settings.tty = has_terminal;
        settings.open_stdin = self.interactive && !self.detach;
        if !self.command.is_empty() {
            settings.args.clone_from(&self.command);
        }
        if let Some(program) = &self.entrypoint {
            settings.command = vec![program.clone()];
        }
        if let Some(user) = &self.user {
            settings.user.clone_from(user);
        }
        if let Some(directory) = &self.workdir {
            settings.dir = directory.as_str().into();
        }
        // `--cap-add` is applied last, so that it overrides `--cap-drop`.
        for name in &self.cap_drop {
            settings.capability_add.remove(&Text::from(name.as_str()));
            settings.capability_drop.insert(name.as_str().into());
        }
        for name in &self.cap_add {
            settings.capability_drop.remove(&Text::from(name.as_str()));
            settings.capability_add.insert(name.as_str().into());
        }
        let from_flags = env::all(&self.env_from_file, &self.env, |name| std::env::var(name).ok())?;
        settings.env = env::merge(std::mem::take(&mut settings.env).into_iter().chain(from_flags));
        Ok(())
    }
}
