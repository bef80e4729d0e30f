//! `swarmctl builder`, which is also called `buildx`.
//!
//! Each node has one builder. Scripts for buildx create and select builders first, so these
//! commands accept any builder name, which always means the builder of the node.

use clap::{Args, Subcommand};
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::node::NodeFlag;
use ctl_client::flags::prune::{PruneFlags, help as filter_help, print_reclaimed};
use ctl_client::output;
use ctl_client::output::format::{Column, Format, print_rows, row, shown};
use ctl_client::version::{self, RELEASE};
use proto::builds::PruneRequest;
use types::Timestamp;

use crate::build::Build;

/// Name of the builder of a node, as in Docker.
const DEFAULT_BUILDER: &str = "default";
/// The driver that builds in the daemon and stores images there.
const DRIVER_NAME: &str = "docker";
const STATUS: &str = "running";

const COLUMNS: [Column; 3] =
    [shown("Name", "NAME"), shown("DriverEndpoint", "DRIVER"), shown("Status", "STATUS")];

/// The subcommands of `swarmctl builder`.
#[derive(Debug, Subcommand)]
pub enum Command {
    #[command(alias = "b")]
    Build(Box<Build>),
    Prune(Prune),
    Create(Create),
    /// Display the builder of the node
    #[command(hide = true, after_help = "Examples:\n  swarmctl buildx inspect")]
    Inspect(BuilderArguments),
    #[command(hide = true)]
    Ls(Ls),
    /// Keep the builder of the node, which cannot be removed
    #[command(hide = true, after_help = "Examples:\n  swarmctl buildx rm ci")]
    Rm(BuilderArguments),
    /// Keep the builder of the node, which runs with the daemon
    #[command(hide = true, after_help = "Examples:\n  swarmctl buildx stop ci")]
    Stop(BuilderArguments),
    /// Keep using the builder of the node
    #[command(hide = true, after_help = "Examples:\n  swarmctl buildx use ci")]
    Use(BuilderArguments),
    /// Display the version of this program
    #[command(hide = true, after_help = "Examples:\n  swarmctl buildx version")]
    Version,
}

impl Command {
    #[boxed::local_future]
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Build(command) => Box::pin(command.run(host)).await,
            Self::Prune(command) => command.run(host).await,
            Self::Create(command) => command.run(),
            Self::Inspect(arguments) => arguments.inspect(host).await,
            Self::Ls(command) => command.run(host).await,
            Self::Rm(arguments) | Self::Stop(arguments) | Self::Use(arguments) => {
                note_no_change(arguments.name());
                Ok(())
            }
            Self::Version => Ok(output::line(format!("swarmctl {RELEASE}"))?),
        }
    }
}

fn note_no_change(name: &str) {
    output::note(format!(
        "builder {name} is the builder of the node, which all builds use: nothing was changed"
    ));
}

/// Remove the build cache: results of steps, cache mounts and copies of contexts
#[derive(Args, Debug)]
#[command(mut_args(filter_help("until")))]
#[command(after_help = "Examples:
  swarmctl builder prune
  swarmctl builder prune --filter until=24h --keep-storage 10g")]
pub struct Prune {
    #[command(flatten)]
    flags: PruneFlags,
    #[command(flatten)]
    node: NodeFlag,
    /// Amount of disk space to keep for cache
    #[arg(long, aliases = ["max-used-space", "reserved-space"], value_name = "BYTES")]
    #[arg(value_parser = types::size::bytes)]
    keep_storage: Vec<u64>,
    /// Has no effect, because no part of the cache is protected
    #[arg(short = 'a', long = "all", hide = true)]
    _all: bool,
    /// Has no effect, because each node has one builder
    #[arg(long = "builder", value_name = "BUILDER", hide = true)]
    _builder: Option<String>,
}

impl Prune {
    async fn run(self, host: &Host) -> Result<(), Error> {
        // `unused-for` is Docker's earlier name for `until`.
        let filters = self.flags.filters(&["until", "unused-for"])?;
        let times = filters.values("until").chain(filters.values("unused-for"));
        let kept_since = selection::prune::until(times, Timestamp::now())?;
        let request = PruneRequest {
            kept_since: kept_since.map(|time| time.0),
            // The aliases are separate flags in buildx, so there can be several. 0 is no limit.
            kept_bytes: self.keep_storage.iter().copied().max().filter(|bytes| *bytes > 0),
        };
        if !self.flags.confirm("This will remove the build cache.").await? {
            return Ok(());
        }
        let cache = self.node.connect(host).await?.build_cache()?;
        let pruned = cache.prune(request).await?;
        print_reclaimed(pruned.reclaimed_bytes)
    }
}

/// Accept `docker buildx create` in scripts; all builds use the builder of the node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl buildx create --use --name ci")]
pub struct Create {
    /// Builder instance name
    #[arg(long, value_name = "BUILDER", default_value = DEFAULT_BUILDER)]
    name: String,
    /// Has no effect: `swarmctl build --node` selects a node
    #[arg(value_name = "ENDPOINT", hide = true)]
    _endpoint: Option<String>,
    /// Has no effect
    #[arg(long = "use", aliases = ["append", "bootstrap", "leave"], hide = true)]
    _use: bool,
    /// Has no effect
    #[arg(
        long = "driver",
        aliases = ["buildkitd-config", "buildkitd-flags", "config", "driver-opt", "node",
            "platform", "timeout"],
        value_name = "VALUE",
        allow_hyphen_values = true,
        hide = true
    )]
    _settings: Vec<String>,
}

impl Create {
    fn run(&self) -> Result<(), Error> {
        note_no_change(&self.name);
        // Scripts pass the output to `--builder`.
        Ok(output::line(&self.name)?)
    }
}

#[derive(Args, Debug)]
pub struct BuilderArguments {
    /// Any name
    #[arg(value_name = "BUILDER")]
    names: Vec<String>,
    /// Any name
    #[arg(long, value_name = "BUILDER", default_value = DEFAULT_BUILDER)]
    builder: String,
    /// Has no effect
    #[arg(
        short = 'f',
        long = "force",
        aliases = ["all-inactive", "bootstrap", "default", "global", "keep-daemon", "keep-state"],
        hide = true
    )]
    _force: bool,
}

impl BuilderArguments {
    fn name(&self) -> &str {
        self.names.first().unwrap_or(&self.builder)
    }

    async fn inspect(&self, host: &Host) -> Result<(), Error> {
        let release = version::of_server(&host.connect().await?).await?;
        let mut page = String::new();
        output::push_line(&mut page, format!("Name:    {}", self.name()));
        output::push_line(&mut page, format!("Driver:  {DRIVER_NAME}"));
        output::push_line(&mut page, format!("Status:  {STATUS}"));
        output::push_line(&mut page, format!("Version: {release}"));
        Ok(output::write(&page)?)
    }
}

/// List the builder of the node
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl buildx ls")]
pub struct Ls {
    /// Format output as table, json or a Go template such as {{.Name}}
    #[arg(long)]
    format: Option<Format>,
    /// Has no effect, because nothing is truncated
    #[arg(long = "no-trunc", hide = true)]
    _no_trunc: bool,
}

impl Ls {
    async fn run(self, host: &Host) -> Result<(), Error> {
        // The builder runs whenever its daemon responds.
        version::of_server(&host.connect().await?).await?;
        let cells = [DEFAULT_BUILDER.into(), DRIVER_NAME.into(), STATUS.into()];
        print_rows(&COLUMNS, vec![row(&COLUMNS, cells)], self.format.as_ref())
    }
}
