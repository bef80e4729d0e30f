//! `swarmctl system df`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::node::{NodesFlags, Sizes};
use ctl_client::output;
use ctl_client::output::format::{Column, Format, Row, print_rows, row, shown};
use ctl_client::output::human;
use ctl_client::output::table::table;
use ctl_client::output::task_list::without_digest;
use ctl_local::container::is_running;
use proto::builds::{GetUsageRequest, GetUsageResponse};
use proto::daemon::{
    ImageSummary, ListImagesRequest, ListImagesResponse, ListVolumesRequest, ListVolumesResponse,
    Volume,
};
use proto::local::{Container, ListRequest};
use types::escape;
use types::id::short_id;

const COLUMNS: [Column; 5] = [
    shown("Type", "TYPE"),
    shown("TotalCount", "TOTAL"),
    shown("Active", "ACTIVE"),
    shown("Size", "SIZE"),
    shown("Reclaimable", "RECLAIMABLE"),
];

/// Show disk usage
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl system df
  swarmctl system df --all-nodes
  swarmctl system df --format '{{.Type}} {{.Reclaimable}}'")]
pub(crate) struct Df {
    /// Format output as table, json or a Go template such as {{.Size}}
    #[arg(long)]
    format: Option<Format>,
    /// Show detailed information on space usage
    #[arg(short, long, conflicts_with_all = ["format", "all_nodes"])]
    verbose: bool,
    #[command(flatten)]
    nodes: NodesFlags,
}

impl Df {
    pub(super) async fn run(self, host: &Host) -> Result<(), Error> {
        if self.verbose {
            let connection = self.nodes.single.connect(host).await?;
            let objects = Box::pin(Objects::read(&connection)).await?;
            let images = &objects.image_list.images;
            output::write(&details(images, &objects.containers, &objects.volumes))?;
            let size = human::size(objects.cache.bytes);
            return Ok(output::line(format!("Build cache usage: {size}"))?);
        }
        let read = async |connection: &Connection| -> Result<Vec<Row>, Error> {
            Ok(Objects::read(connection).await?.rows())
        };
        let print = |columns: &[Column], rows| print_rows(columns, rows, self.format.as_ref());
        self.nodes.list(host, COLUMNS.into(), Sizes::Computed, read, print).await
    }
}

struct Objects {
    image_list: ListImagesResponse,
    containers: Vec<Container>,
    volumes: Vec<Volume>,
    backup_copy_bytes: Vec<u64>,
    trash_bytes: Vec<u64>,
    cache: GetUsageResponse,
}

impl Objects {
    async fn read(connection: &Connection) -> Result<Self, Error> {
        let image_list = connection.images()?.list(ListImagesRequest {}).await?;
        let request = ListRequest { all: true, with_size: true, with_details: false };
        let containers = connection.local_containers()?.list(request).await?.containers;
        let ListVolumesResponse { volumes, backup_copy_bytes, trash_bytes } =
            connection.volumes()?.list(ListVolumesRequest { with_sizes: true }).await?;
        let cache = connection.build_cache()?.get_usage(GetUsageRequest {}).await?;
        Ok(Self { image_list, containers, volumes, backup_copy_bytes, trash_bytes, cache })
    }

    fn rows(&self) -> Vec<Row> {
        let Self { image_list, containers, volumes, backup_copy_bytes, trash_bytes, cache } = self;
        let (running, stopped): (Vec<_>, Vec<_>) =
            containers.iter().partition(|container| is_running(container));
        let layer_bytes = |containers: &[&Container]| -> u64 {
            containers.iter().map(|container| container.size_bytes).sum()
        };
        let active_images = image_list.images.iter().filter(|image| image.in_use).count();
        let (used, unused): (Vec<_>, Vec<_>) = volumes.iter().partition(|volume| {
            !volume.tasks.is_empty() || volume.ownership().keeps(&volume.labels)
        });
        let volume_bytes = |volumes: &[&Volume]| -> u64 {
            volumes.iter().filter_map(|volume| volume.size_bytes).sum()
        };
        let entries = usize::try_from(cache.entries).unwrap_or(usize::MAX);
        // Each row has `[all objects, active ones]` and `[bytes of all, bytes of the unused ones]`.
        let mut rows = vec![
            usage(
                "Images",
                [image_list.images.len(), active_images],
                [image_list.disk_bytes, image_list.reclaimable_bytes],
            ),
            usage(
                "Containers",
                [containers.len(), running.len()],
                [layer_bytes(&running) + layer_bytes(&stopped), layer_bytes(&stopped)],
            ),
            usage(
                "Local Volumes",
                [volumes.len(), used.len()],
                [volume_bytes(&used) + volume_bytes(&unused), volume_bytes(&unused)],
            ),
            // No entry of the cache counts as active, so all of it is reclaimable.
            usage("Build Cache", [entries, 0], [cache.bytes, cache.bytes]),
        ];
        if !backup_copy_bytes.is_empty() {
            // No prune removes them: the node does that by itself when it needs the space.
            let bytes = backup_copy_bytes.iter().sum();
            rows.push(usage("Backup Copies", [backup_copy_bytes.len(); 2], [bytes, 0]));
        }
        if !trash_bytes.is_empty() {
            let bytes = trash_bytes.iter().sum();
            rows.push(usage("Volume Trash", [trash_bytes.len(), 0], [bytes, bytes]));
        }
        rows
    }
}

/// The row for one kind of object, such as images. `reclaimable` is the size of the unused ones.
fn usage(kind: &str, [count, active]: [usize; 2], [bytes, reclaimable]: [u64; 2]) -> Row {
    let percent = (100 * reclaimable).checked_div(bytes).unwrap_or_default();
    let cells = [
        kind.into(),
        count.to_string().into(),
        active.to_string().into(),
        human::size(bytes).into(),
        format!("{} ({percent}%)", human::size(reclaimable)).into(),
    ];
    row(&COLUMNS, cells)
}

/// A table of each kind of objects, with the size of each object.
fn details(images: &[ImageSummary], containers: &[Container], volumes: &[Volume]) -> String {
    let image_rows = images.iter().map(|image| {
        let id = image.id.trim_start_matches("sha256:");
        [short_id(id).to_owned(), image.names.join(", "), human::size(image.size_bytes)]
    });
    let container_rows = containers.iter().map(|container| {
        let image = without_digest(&container.image).to_owned();
        [container.name.clone(), image, human::size(container.size_bytes)]
    });
    let volume_rows = volumes.iter().map(|volume| {
        let size = volume.size_bytes.map_or_else(|| "N/A".to_owned(), human::size);
        [volume.name.clone(), volume.tasks.len().to_string(), size]
    });
    [
        section("Images", ["IMAGE ID", "NAMES", "SIZE"], image_rows),
        section("Containers", ["NAME", "IMAGE", "SIZE"], container_rows),
        section("Local Volumes", ["VOLUME NAME", "LINKS", "SIZE"], volume_rows),
    ]
    .concat()
}

fn section(kind: &str, header: [&str; 3], rows: impl Iterator<Item = [String; 3]>) -> String {
    let escaped = |cells: [String; 3]| cells.map(|cell| escape::value(&cell).into_owned()).to_vec();
    let mut table_rows = vec![header.map(str::to_owned).to_vec()];
    table_rows.extend(rows.map(escaped));
    format!("{kind} space usage:\n\n{}\n", table(&table_rows))
}
