//! The top-level command line: global options and commands.

pub(crate) mod command_line;
pub(crate) mod completion;
pub(crate) mod docker;
pub(crate) mod effect;
mod groups;
pub(crate) mod hints;
pub(crate) mod names;
pub(crate) mod selection;

use clap::{CommandFactory as _, Parser, Subcommand};
use ctl_client::connection::connect::Host;
use ctl_client::connection::daemon_address::HOST_DEFAULT;
use ctl_client::error::Error;
use ctl_fleet::upgrade;
use ctl_local::{
    build, builder, compose, container, image, manifest, network, plugin, search, volume,
};
use types::risk::{RiskKind, RiskKinds};

pub(crate) use self::selection::Selection;
use self::selection::Target;
use crate::commands::{
    backup, client, config, context, dashboard, debug, docker_check, doctor, events, info, inspect,
    job, node, overview, port_forward, registry, route, secret, service, stack, swarm, system,
    token, version,
};

/// The full command line. `Program` is generic so that a container command such as `run` can start
/// faster, with a parser that lacks all other commands.
pub(crate) type Cli = Program<Command>;

/// Manage a swarm of container hosts
#[derive(Debug, Parser)]
#[command(
    name = "swarmctl",
    version = this_process::version(),
    mut_subcommands(|command| command.disable_help_subcommand(true)),
    // As in Docker, the last value of a repeated flag counts.
    args_override_self = true,
    after_help = "Examples:
  swarmctl init ssh://root@203.0.113.1           Install swarm on a server
  swarmctl node add ssh://root@203.0.113.2       Add another one
  swarmctl deploy                                Deploy the compose.yaml of this directory
  swarmctl overview                              See whether all is well
  swarmctl dashboard                             See the same in a browser

Exit codes: 0 success, 1 daemon or cluster error, 2 usage error, 130 interrupted"
)]
pub(crate) struct Program<C: Subcommand> {
    /// Daemon at unix:///PATH or ssh://HOST [env: SWARM_HOST]
    #[arg(short = 'H', long, value_name = "HOST", conflicts_with = "context")]
    host: Option<String>,
    /// Use another context [env: SWARM_CONTEXT]
    #[arg(short, long, value_name = "NAME")]
    context: Option<String>,
    // The high display order lists this global flag after the flags of each command.
    /// Read even without a leader; the answer can be outdated
    #[arg(long, global = true, display_order = 900)]
    stale: bool,
    /// Take a refused risk, such as left-data
    #[arg(long, global = true, display_order = 900, value_name = "KIND", value_delimiter = ',')]
    accept: Vec<RiskKind>,
    #[command(subcommand)]
    command: C,
}

// A variant without a comment takes its help from its struct. The flattened `TopCommand`s are
// shortcuts, such as `swarmctl run` for `swarmctl container run`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Init(Box<swarm::init::Init>),
    Deploy(Box<stack::DeployApplication>),
    Rollback(stack::RollBackApplication),
    Join(swarm::join::Join),
    Leave(swarm::leave::Leave),
    JoinToken(swarm::join_token::JoinToken),
    Update(Box<swarm::update::Update>),
    Upgrade(upgrade::Upgrade),
    Unlock(swarm::unlock::Unlock),
    Backup(backup::Backup),
    Restore(Box<backup::restore::Restore>),
    UnlockKey(swarm::unlock_key::UnlockKey),
    /// Manage the swarm
    #[command(subcommand)]
    Swarm(swarm::Command),
    /// Manage nodes
    #[command(subcommand)]
    Node(node::Command),
    /// Manage services
    #[command(subcommand)]
    Service(service::Command),
    /// Manage the applications that `swarmctl deploy` has started
    #[command(subcommand)]
    Stack(stack::Command),
    Compose(compose::Compose),
    /// Manage jobs
    #[command(subcommand)]
    Job(job::Command),
    /// Manage containers without a service
    #[command(subcommand)]
    Container(container::Command),
    #[command(flatten)]
    Containers(container::TopCommand),
    Inspect(inspect::Inspect),
    PortForward(port_forward::PortForward),
    /// Manage secrets
    #[command(subcommand)]
    Secret(secret::Command),
    /// Manage configs
    #[command(subcommand)]
    Config(config::Command),
    /// Manage networks
    #[command(subcommand)]
    Network(network::Command),
    /// Manage images
    #[command(subcommand)]
    Image(image::Command),
    #[command(flatten)]
    Images(image::TopCommand),
    Build(Box<build::Build>),
    /// Manage builds and their cache
    #[command(subcommand, alias = "buildx")]
    Builder(builder::Command),
    Search(search::Search),
    /// Manage the manifests of images in a registry
    #[command(subcommand)]
    Manifest(manifest::Command),
    /// Manage the volumes of a node
    Volume {
        /// Use this node of the swarm instead of the local one
        #[arg(long, global = true, value_name = "NODE")]
        node: Option<String>,
        #[command(subcommand)]
        command: volume::Command,
    },
    /// Manage the volume plugins of a node
    Plugin {
        /// Use this node of the swarm instead of the local one
        #[arg(long, global = true, value_name = "NODE")]
        node: Option<String>,
        #[command(subcommand)]
        command: plugin::Command,
    },
    /// Show the host names of services, and their certificates
    #[command(subcommand)]
    Route(route::Command),
    /// Manage the registry logins of the swarm
    #[command(subcommand)]
    Registry(registry::Command),
    /// Manage the disk space of a node
    #[command(subcommand)]
    System(system::Command),
    Login(registry::login::Login),
    Logout(registry::logout::Logout),
    /// Manage additional join tokens
    #[command(subcommand)]
    Token(token::Command),
    /// Manage remote clients
    #[command(subcommand)]
    Client(client::Command),
    /// Manage contexts
    #[command(subcommand)]
    Context(context::Command),
    Info(info::Info),
    Overview(overview::Overview),
    Events(events::Events),
    Completion(completion::Completion),
    Dashboard(dashboard::Dashboard),
    Doctor(doctor::Doctor),
    DockerCheck(docker_check::DockerCheck),
    /// Look into the daemon of this node
    #[command(subcommand)]
    Debug(debug::Command),
    Version(version::Version),
}

impl Cli {
    pub(crate) async fn run(self) -> Result<(), Error> {
        let target = self.selection().target()?;
        // Context commands must work even if the current context is damaged.
        let selected_host = match self.command {
            Command::Context(_) => Host::at_address(HOST_DEFAULT.to_owned()),
            _ => target.host()?,
        };
        let host = &selected_host
            .with_stale(self.stale)
            .accepting(RiskKinds(self.accept.into_iter().collect()));
        // The large futures are boxed, so that they do not enlarge the future of each command.
        match self.command {
            Command::Init(command) => Box::pin(command.run(host)).await,
            Command::Deploy(command) => Box::pin(command.run(host)).await,
            Command::Rollback(command) => Box::pin(command.run(host)).await,
            Command::Join(command) => command.run(host).await,
            Command::Leave(command) => command.run(host).await,
            Command::JoinToken(command) => command.run(host).await,
            Command::Update(command) => command.run(host).await,
            Command::Upgrade(command) => command.run(host).await,
            Command::Unlock(command) => command.run(host).await,
            Command::Backup(command) => command.run(host).await,
            Command::Restore(command) => Box::pin(command.run(host)).await,
            Command::UnlockKey(command) => command.run(host).await,
            Command::Swarm(command) => command.run(host).await,
            Command::Node(command) => Box::pin(command.run(host)).await,
            Command::Service(command) => Box::pin(command.run(host)).await,
            Command::Stack(command) => Box::pin(command.run(host)).await,
            Command::Compose(command) => command.run(host).await,
            Command::Job(command) => command.run(host).await,
            Command::Container(command) => command.run(host).await,
            Command::Containers(command) => command.run(host).await,
            Command::Inspect(command) => Box::pin(command.run(host)).await,
            Command::PortForward(command) => Box::pin(command.run(host)).await,
            Command::Secret(command) => command.run(host).await,
            Command::Config(command) => command.run(host).await,
            Command::Network(command) => command.run(host).await,
            Command::Image(command) => command.run(host).await,
            Command::Images(command) => command.run(host).await,
            Command::Build(command) => command.run(host).await,
            Command::Builder(command) => command.run(host).await,
            Command::Search(command) => command.run().await,
            Command::Manifest(command) => command.run().await,
            Command::Volume { node, command } => {
                command.run(&host.with_node(node.as_deref())).await
            }
            Command::Plugin { node, command } => {
                command.run(&host.with_node(node.as_deref())).await
            }
            Command::Route(command) => command.run(host).await,
            Command::Registry(command) => command.run(host).await,
            Command::System(command) => command.run(host).await,
            Command::Login(command) => command.run(host).await,
            Command::Logout(command) => command.run(),
            Command::Info(command) => command.run(host).await,
            Command::Overview(command) => Box::pin(command.run(host)).await,
            Command::Events(command) => command.run(host).await,
            Command::Completion(command) => command.run(),
            Command::Dashboard(command) => Box::pin(command.run(host)).await,
            Command::Doctor(command) => command.run(host).await,
            Command::DockerCheck(command) => command.run().await,
            Command::Debug(command) => command.run(host).await,
            Command::Version(command) => command.run(host).await,
            Command::Token(command) => command.run(host).await,
            Command::Client(command) => command.run(host).await,
            Command::Context(command) => command.run(match &target {
                Target::Context(name) => name,
                // A host overrides all contexts. The empty name says that none is in use.
                Target::Host(_) => "",
            }),
        }
    }

    /// Runs a command that can change the swarm, and must therefore not rely on an old state.
    pub(crate) async fn run_with_quorum(self) -> Result<(), Error> {
        Box::pin(Self { stale: false, ..self }.run()).await?;
        ctl_client::connection::stale::check_confirmed()
    }

    pub(crate) fn selection(&self) -> Selection {
        Selection { host: self.host.clone(), context: self.context.clone() }
    }
}

impl Selection {
    /// The flags of a command line that the user is still typing.
    fn of_partial_line(line: impl Iterator<Item = std::ffi::OsString>) -> Self {
        let parser = clap::Command::new("swarmctl")
            .args(Cli::command().get_arguments().cloned())
            .allow_external_subcommands(true)
            .ignore_errors(true);
        let Ok(mut matches) = parser.try_get_matches_from(line) else { return Self::default() };
        Self { host: matches.remove_one("host"), context: matches.remove_one("context") }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    #[test]
    fn command_line_is_valid() {
        super::Cli::command().debug_assert();
    }

    #[test]
    fn released_commands_remain() {
        crate::released::check(super::Cli::command()).unwrap();
    }

    #[test]
    fn every_command_has_examples() {
        fn check(command: &clap::Command, path: &str) {
            let path = format!("{path} {}", command.get_name());
            if command.has_subcommands() {
                command.get_subcommands().for_each(|command| check(command, &path));
            } else {
                let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
                assert!(help.starts_with("Examples:\n  swarmctl "), "{path}: {help}");
                assert!(command.get_about().is_some(), "{path} must have a description");
                let width = help.lines().map(str::len).max();
                assert!(width <= Some(100), "{path}: lines must fit in 100 columns: {help}");
            }
        }
        check(&super::Cli::command(), "");
    }

    #[test]
    fn flags_are_listed_under_their_own_heading() {
        fn check(command: &clap::Command) {
            command.get_subcommands().for_each(check);
            for argument in command.get_arguments() {
                let flag = argument.get_id();
                let prefixes: &[&str] = match argument.get_help_heading() {
                    None => continue,
                    Some("DNS") => &["dns_", "host_"],
                    Some("Health") => &["health_", "no_healthcheck_"],
                    Some("Resources") => &[
                        "limit_",
                        "reserve_",
                        "memory_",
                        "cpu_",
                        "cpus_",
                        "cpuset_",
                        "blkio_",
                        "device_",
                        "pids_",
                        "network_receive_",
                        "network_send_",
                    ],
                    Some("Restart") => &["restart_"],
                    Some("Update") => &["update_"],
                    Some("Rollback") => &["rollback_"],
                    Some("Releases and scaling") => &["update_", "autoscale_", "rebalance_"],
                    Some("Backups") => &["backup_"],
                    Some("Routes") => &["acme_", "route_"],
                    Some("Notifications") => &["notify_", "heartbeat_", "name_"],
                    Some("Signed images") => &["trusted_key_", "verify_"],
                    Some("Traffic between nodes") => &["encrypt_", "wireguard_"],
                    Some("Lost nodes") => &["dispatcher_", "replace_", "disconnect_"],
                    Some("History") => &["log_", "task_history_", "snapshot_"],
                    Some("Certificates and keys") => {
                        &["cert_", "external_ca_", "autolock_", "rotate_"]
                    }
                    Some("Certificates by DNS") => {
                        &["provider_", "secret_", "image_", "domain_", "resolvers_"]
                    }
                    Some("Schedule") => &["schedule_"],
                    Some(heading) => panic!("add the flags of heading {heading} to this test"),
                };
                // The added `_` lets a prefix such as `dns_` also match the flag `dns`.
                let is_member =
                    prefixes.iter().any(|prefix| format!("{flag}_").starts_with(prefix));
                assert!(
                    is_member,
                    "{}: {flag} must not be listed under {:?}",
                    command.get_name(),
                    argument.get_help_heading()
                );
            }
        }
        check(&super::Cli::command());
    }
}
