//! `swarmctl volume ls --all-nodes`. The nodes list and measure their volumes. The managers add
//! owners, states and backups, and the volumes that no node can list.

use std::cell::RefCell;
use std::collections::BTreeMap;

use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::filter::Filters;
use ctl_client::flags::list::ListFlags;
use ctl_client::flags::node::{self, NODE_COLUMN, Sizes};
use ctl_client::output::format::{
    Column, Format, Row, hidden, is_default_table, is_for_people, row, shown,
};
use ctl_client::output::natural;
use proto::control::ListSwarmVolumesRequest;
use proto::daemon::{ListVolumesRequest, Volume};
use tonic::Code;
use types::volume_view::{SwarmVolumes, VolumeView};
use types::{Node, Timestamp};

use super::filter_properties;
use super::ls::{COLUMNS, select_sorted, volume_row};

const MANAGER_COLUMNS: [Column; 3] =
    [hidden("Owner", "OWNER"), hidden("State", "STATE"), hidden("LastBackup", "LAST BACKUP")];
const TERMINAL_COLUMNS: [Column; 6] = [
    NODE_COLUMN,
    shown("Name", "VOLUME NAME"),
    shown("Owner", "OWNER"),
    shown("Size", "SIZE"),
    shown("State", "STATE"),
    shown("LastBackup", "LAST BACKUP"),
];

/// The volumes and risks that the managers know; `None` if the user is a deployer.
pub async fn of_managers(connection: &Connection) -> Result<Option<SwarmVolumes>, Error> {
    match connection.control().list_swarm_volumes(ListSwarmVolumesRequest {}).await {
        Err(status) if status.code() == Code::PermissionDenied => Ok(None),
        response => Ok(Some(response?.try_into()?)),
    }
}

pub(super) async fn print(
    host: &Host,
    flags: &ListFlags,
    filters: &Filters<'_>,
) -> Result<(), Error> {
    let format = flags.format.as_ref();
    let connection = host.connect().await?;
    let (nodes, known) = tokio::try_join!(node::nodes(&connection), of_managers(&connection))?;
    let views = known.iter().flat_map(|known| &known.volumes);
    let unlisted: RefCell<BTreeMap<_, _>> =
        RefCell::new(views.map(|view| ((view.node, view.name.clone()), view)).collect());
    let with_sizes = is_for_people(format) || !is_default_table(format);
    let read = async |node: &Node, connection: &Connection| -> Result<Vec<Row>, Error> {
        let response = connection.volumes()?.list(ListVolumesRequest { with_sizes }).await?;
        let rows =
            select_sorted(response.volumes, filters).into_iter().map(|volume| {
                match unlisted.borrow_mut().remove(&(Some(node.id), volume.name.clone())) {
                    Some(view) => full_row(&volume, cells(view, Some(node))),
                    None if known.is_some() => full_row(&volume, unreported_cells(&volume)),
                    None => full_row(&volume, ["unknown"; 3].map(str::to_owned)),
                }
            });
        Ok(rows.collect())
    };
    let (mut rows, errors) =
        node::read_nodes(&connection, &nodes, Sizes::computed_if(with_sizes), read).await;

    // The managers know no drivers or labels, so other filters cannot select their volumes.
    let adds_unlisted = known.is_some()
        && shows_states(format)
        && flags.filters.iter().all(|filter| filter.key == "name");
    if adds_unlisted {
        let nodes: BTreeMap<_, _> = nodes.iter().map(|node| (Some(node.id), node)).collect();
        for view in unlisted.into_inner().into_values() {
            let volume =
                Volume { name: view.name.clone(), is_shared: view.is_shared, ..Volume::default() };
            if filter_properties(&volume).matches(filters) {
                let mut row = full_row(&volume, cells(view, nodes.get(&view.node).copied()));
                row.insert("Node".to_owned(), view.hostname.as_deref().unwrap_or("-").into());
                rows.push(row);
            }
        }
        rows.sort_by(|left, right| {
            let [left, right] = [left, right].map(|row| row["Node"].as_str().unwrap_or_default());
            natural::order(left, right)
        });
    }
    let columns: Vec<_> = if is_for_people(format) {
        TERMINAL_COLUMNS.into()
    } else {
        [NODE_COLUMN].into_iter().chain(COLUMNS).chain(MANAGER_COLUMNS).collect()
    };
    flags.print(&columns, rows)?;
    if adds_unlisted && !errors.is_empty() {
        ctl_client::output::note(
            "The rows of nodes that have not answered come from the managers.",
        );
    }
    Error::join(errors)
}

/// Whether the output tells a lost volume from a present one. Scripts that do not ask for states
/// expect that they can use each listed volume.
fn shows_states(format: Option<&Format>) -> bool {
    match format {
        Some(Format::Template(template) | Format::Table(Some(template))) => {
            template.uses_field("State")
        }
        Some(Format::Json | Format::Table(None)) | None => is_for_people(format),
    }
}

/// The values of [`MANAGER_COLUMNS`].
fn cells(view: &VolumeView, node: Option<&Node>) -> [String; 3] {
    let mut owners: Vec<_> = view.owners.iter().map(|owner| owner.service_name.as_str()).collect();
    owners.sort_unstable();
    [
        if owners.is_empty() { "-".to_owned() } else { owners.join(",") },
        report::volumes::state(view, node).to_owned(),
        view.saved_at
            .map_or_else(|| "never".to_owned(), |time| syntax::human::ago(Timestamp::now(), time)),
    ]
}

/// Nodes do not report the volumes without a name, each of which belongs to its task.
fn unreported_cells(volume: &Volume) -> [String; 3] {
    [volume.tasks.first().map_or("-", String::as_str), "present", "never"].map(str::to_owned)
}

fn full_row(volume: &Volume, cells: [String; 3]) -> Row {
    let mut full = volume_row(volume);
    full.extend(row(&MANAGER_COLUMNS, cells.map(Into::into)));
    full
}
