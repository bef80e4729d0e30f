//! `swarmctl system`: disk space of the local node.

mod prune;

use clap::{Args, Subcommand};
use proto::builds::GetUsageRequest;
use proto::daemon::{ListImagesRequest, ListVolumesRequest, Volume};
use proto::local::{Container, ListRequest};

use crate::commands::container::is_running;
use crate::commands::events::Events;
use crate::commands::info::Info;
use crate::connection::connect::Host;
use crate::connection::daemon_address::DaemonAddress;
use crate::connection::{connect, ssh};
use crate::error::Error;
use crate::output::format::{Column, Format, Row, print_list, row, shown};
use crate::output::human;

const COLUMNS: [Column; 5] = [
    shown("Type", "TYPE"),
    shown("TotalCount", "TOTAL"),
    shown("Active", "ACTIVE"),
    shown("Size", "SIZE"),
    shown("Reclaimable", "RECLAIMABLE"),
];

/// The subcommands of `swarmctl system`.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    Df(Df),
    Events(Events),
    Info(Info),
    Prune(prune::Prune),
    #[command(hide = true)]
    DialStdio(DialStdio),
}

impl Command {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        match self {
            Self::Df(command) => command.run(host).await,
            Self::Events(command) => command.run(host).await,
            Self::Info(command) => command.run(host).await,
            Self::Prune(command) => command.run(host).await,
            Self::DialStdio(command) => command.run(host).await,
        }
    }
}

/// Connect standard input and output to the daemon, for `swarmctl -H ssh://HOST`
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl system dial-stdio")]
pub(crate) struct DialStdio {}

impl DialStdio {
    async fn run(self, host: &Host) -> Result<(), Error> {
        match host.daemon()? {
            Some(DaemonAddress::Socket(path)) => {
                ssh::serve_stdio(connect::open_socket(&path).await?).await
            }
            Some(DaemonAddress::Ssh(_)) | None => Err(Error::Usage(
                "the current context is not the daemon on this machine: run `swarmctl context use \
                 default`"
                    .to_owned(),
            )),
        }
    }
}

/// Show disk usage
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl system df
  swarmctl system df --format '{{.Type}} {{.Reclaimable}}'")]
pub(crate) struct Df {
    /// Format output as table, json or a Go template such as {{.Size}}
    #[arg(long)]
    format: Option<Format>,
}

impl Df {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let request = ListImagesRequest {};
        let images = connection.images()?.list(request).await?.into_inner();
        let request = ListRequest {
            all: true,
            with_size: true,
            with_details: false,
        };
        let list = connection.local_containers()?.list(request).await?;
        let containers = list.into_inner().containers;
        let (running, stopped): (Vec<_>, Vec<_>) = containers.iter().partition(|it| is_running(it));
        let written =
            |containers: &[&Container]| -> u64 { containers.iter().map(|it| it.size_bytes).sum() };
        let active = images.images.iter().filter(|image| image.in_use).count();
        let request = ListVolumesRequest { with_sizes: true };
        let list = connection.volumes()?.list(request).await?;
        let volumes = list.into_inner().volumes;
        let (used, unused): (Vec<_>, Vec<_>) =
            volumes.iter().partition(|volume| !volume.tasks.is_empty());
        let bytes = |volumes: &[&Volume]| -> u64 {
            volumes.iter().filter_map(|volume| volume.size_bytes).sum()
        };
        let reclaimable = bytes(&unused);
        let cache = connection
            .build_cache()?
            .get_usage(GetUsageRequest {})
            .await?
            .into_inner();
        let entries = usize::try_from(cache.entries).unwrap_or(usize::MAX);
        let rows = vec![
            usage(
                "Images",
                [images.images.len(), active],
                [images.disk_bytes, images.reclaimable_bytes],
            ),
            usage(
                "Containers",
                [containers.len(), running.len()],
                [written(&running) + written(&stopped), written(&stopped)],
            ),
            usage(
                "Local Volumes",
                [volumes.len(), used.len()],
                [bytes(&used) + reclaimable, reclaimable],
            ),
            usage("Build Cache", [entries, 0], [cache.bytes, cache.bytes]),
        ];
        print_list(&COLUMNS, rows, self.format.as_ref(), false)
    }
}

/// The row of a kind of objects, with the number of all and of used objects, and the size of all and
/// of unused objects.
fn usage(kind: &str, [count, active]: [usize; 2], [bytes, reclaimable]: [u64; 2]) -> Row {
    let share = (100 * reclaimable).checked_div(bytes).unwrap_or_default();
    let cells = [
        kind.into(),
        count.to_string().into(),
        active.to_string().into(),
        human::size(bytes).into(),
        format!("{} ({share}%)", human::size(reclaimable)).into(),
    ];
    row(&COLUMNS, cells)
}
