//! `swarmctl volume trash`, the trash of all nodes for other commands, and the notes with which
//! removals name it.

use std::collections::BTreeSet;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::{Error, texts};
use ctl_client::flags::node::{self, NODE_COLUMN};
use ctl_client::output::format::{Column, Format, Row, hidden, print_list, row, shown};
use ctl_client::output::{self, human, natural};
use futures::StreamExt as _;
use proto::daemon::{EmptyTrashRequest, ListTrashRequest, RestoreFromTrashRequest, VolumeDisposal};
use types::NodeId;
use types::volume_trash::{
    Disposal, PresentVolume, RestoreMode, Restored, TrashEntry, TrashListing,
};

const CONCURRENT_NODES_MAX: usize = 32;
/// The minimum number of digits that select an entry by the start of its ID.
const ID_PREFIX_MIN: usize = 4;
/// A node measures each entry once, which takes long if it has millions of files.
const LIST_TIMEOUT: Duration = Duration::from_secs(120);

const COLUMNS: [Column; 8] = [
    shown("ID", "ID"),
    NODE_COLUMN,
    shown("Volume", "VOLUME"),
    shown("Size", "SIZE"),
    shown("Since", "SINCE"),
    shown("Reason", "REASON"),
    hidden("Stack", "STACK"),
    hidden("CreatedAt", "CREATED AT"),
];

/// List or delete the data of removed and replaced volumes
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl volume trash
  swarmctl volume trash --node n2 --format json
  swarmctl volume trash --empty 77b0d4aa51c3

Each node keeps an entry for seven days, unless its disk fills up. To bring one back, use
`swarmctl volume restore`.")]
pub struct TrashCommand {
    /// Delete these entries for good, or all entries without an ID
    #[arg(long, num_args = 0.., value_name = "ID", conflicts_with_all = ["format", "quiet"])]
    empty: Option<Vec<String>>,
    /// Do not prompt for confirmation
    #[arg(short, long, requires = "empty")]
    force: bool,
    /// Format output as table, json or a Go template such as {{.ID}} {{.Volume}}
    #[arg(long)]
    format: Option<Format>,
    /// Only display IDs
    #[arg(short, long)]
    quiet: bool,
}

/// The trash of one node.
#[derive(Clone, Debug, Default)]
pub struct NodeTrash {
    /// `None` for the node that the connection selects by itself.
    pub node: Option<NodeId>,
    pub hostname: String,
    /// The oldest one comes first.
    pub entries: Vec<TrashEntry>,
    pub volumes: Vec<PresentVolume>,
}

/// A node that has not listed its trash.
#[derive(Debug)]
pub struct Unlisted {
    pub node: Option<NodeId>,
    pub hostname: String,
    pub error: Error,
}

/// The trash of the nodes, in the order of their hostnames.
#[derive(Debug, Default)]
pub struct Trash {
    pub nodes: Vec<NodeTrash>,
    pub unlisted: Vec<Unlisted>,
}

/// An entry with its node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Found<'a> {
    pub(super) on: &'a NodeTrash,
    pub(super) entry: &'a TrashEntry,
}

impl Trash {
    pub(super) fn entries(&self) -> impl Iterator<Item = Found<'_>> {
        self.nodes.iter().flat_map(|on| on.entries.iter().map(move |entry| Found { on, entry }))
    }

    /// The entries whose ID starts with a key. A short key such as `db` means a volume instead.
    pub(super) fn with_id(&self, key: &str) -> Vec<Found<'_>> {
        let is_meant = |id: &str| id == key || (key.len() >= ID_PREFIX_MIN && id.starts_with(key));
        self.entries().filter(|found| is_meant(&found.entry.id)).collect()
    }

    /// An error for each node that has not listed its trash.
    pub(super) fn gaps(&self) -> Vec<Error> {
        let to_error = |Unlisted { hostname, error, .. }: &Unlisted| {
            Error::Failed(format!("the trash of {hostname} is unknown: {error}"))
        };
        self.unlisted.iter().map(to_error).collect()
    }
}

/// Lists the trash of all nodes. If the connection selects a node, or if the daemon is no manager,
/// it only lists that one.
#[boxed::local_future]
pub async fn list(connection: &Connection) -> Result<Trash, Error> {
    let mut targets = targets(connection).await?;
    targets.sort_by(|left, right| natural::order(&left.hostname, &right.hostname));
    let reads = targets.into_iter().map(async |target| {
        let NodeTrash { node, hostname, .. } = target;
        match list_node(&on_node(connection, node)).await {
            Ok(TrashListing { entries, volumes }) => {
                Ok(NodeTrash { node, hostname, entries, volumes })
            }
            Err(error) => Err(Unlisted { node, hostname, error }),
        }
    });
    let results: Vec<_> =
        futures::stream::iter(reads).buffered(CONCURRENT_NODES_MAX).collect().await;
    let mut trash = Trash::default();
    for result in results {
        match result {
            Ok(listed) => trash.nodes.push(listed),
            Err(Unlisted { error: Error::Refused(status), .. })
                if texts::is_denied_to_reader(&status) =>
            {
                return Err(status.into());
            }
            Err(unlisted) => trash.unlisted.push(unlisted),
        }
    }
    Ok(trash)
}

/// The nodes to ask, still without their entries.
async fn targets(connection: &Connection) -> Result<Vec<NodeTrash>, Error> {
    let only =
        |hostname: &str| vec![NodeTrash { hostname: hostname.to_owned(), ..NodeTrash::default() }];
    if let Some(key) = connection.node() {
        return Ok(only(key));
    }
    match node::nodes(connection).await {
        Err(error) if error.needs_manager() => Ok(only("self")),
        nodes => {
            let to_target = |node: &types::Node| NodeTrash {
                node: Some(node.id),
                hostname: node.hostname(),
                ..NodeTrash::default()
            };
            Ok(nodes?.iter().map(to_target).collect())
        }
    }
}

async fn list_node(connection: &Connection) -> Result<TrashListing, Error> {
    let listing = connection.volumes()?.list_trash(ListTrashRequest::default());
    let silent =
        |_| Error::Failed(format!("it did not respond within {} s", LIST_TIMEOUT.as_secs()));
    Ok(tokio::time::timeout(LIST_TIMEOUT, listing).await.map_err(silent)??.into())
}

pub(super) fn on_node(connection: &Connection, node: Option<NodeId>) -> Connection {
    node.map_or_else(|| connection.clone(), |id| connection.on_node(id.as_str()))
}

/// Turns an entry into a volume, under its own name or `name`.
#[boxed::local_future]
pub async fn restore(
    connection: &Connection,
    node: Option<NodeId>,
    id: &str,
    mode: RestoreMode,
    name: Option<&str>,
) -> Result<Restored, Error> {
    let request = RestoreFromTrashRequest::new(id, mode, name);
    Ok(on_node(connection, node).volumes()?.restore_from_trash(request).await?.into())
}

/// Tells where the data of removed volumes is, and how it comes back.
pub fn note_removed(disposals: impl IntoIterator<Item = (String, VolumeDisposal)>) {
    let mut kept = vec![];
    for (name, disposal) in disposals {
        match disposal.into() {
            Disposal::InTrash(id) => kept.push(id),
            Disposal::NoRoom => output::note(format_args!(
                "The data of {name} is deleted for good: the disk is too full for the trash."
            )),
            Disposal::NothingKept => {}
        }
    }
    if !kept.is_empty() {
        output::note(format_args!(
            "The data stays in the trash for 7 days. To undo this, run `swarmctl volume restore {}`.",
            kept.join(" ")
        ));
    }
}

/// Tells where the files are that an import or a restore has replaced.
pub(super) fn note_replaced(volume: &str, disposal: &Disposal) {
    if let Disposal::InTrash(id) = disposal {
        output::note(format_args!(
            "The replaced data of {volume} stays in the trash for 7 days. To undo this, run \
             `swarmctl volume restore --replace {id}`."
        ));
    }
}

impl TrashCommand {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let trash = list(&connection).await?;
        if let Some(keys) = &self.empty {
            return self.delete(&connection, &trash, keys).await;
        }
        let mut entries: Vec<Found<'_>> = trash.entries().collect();
        entries.sort_by_key(|found| found.entry.age);
        let rows = entries.into_iter().map(entry_row).collect();
        print_list(&COLUMNS, rows, self.format.as_ref(), self.quiet)?;
        Error::join(trash.gaps())
    }

    async fn delete(
        &self,
        connection: &Connection,
        trash: &Trash,
        keys: &[String],
    ) -> Result<(), Error> {
        let mut errors = if keys.is_empty() { trash.gaps() } else { vec![] };
        let mut ids = BTreeSet::new();
        if keys.is_empty() {
            ids.extend(trash.entries().map(|found| &found.entry.id));
        }
        // A typing error must not leave the command half done.
        for key in keys {
            ids.insert(&super::restore::only(trash, key, &trash.with_id(key))?.entry.id);
        }
        let asks = keys.is_empty() && !ids.is_empty() && !self.force;
        let volumes = human::count(ids.len(), "volume");
        if asks
            && !output::confirm(&format!("This deletes the data of {volumes} for good.")).await?
        {
            return Ok(());
        }
        for on in &trash.nodes {
            let own = on.entries.iter().map(|entry| &entry.id).filter(|id| ids.contains(id));
            let request = EmptyTrashRequest { ids: own.cloned().collect() };
            if request.ids.is_empty() {
                continue;
            }
            match on_node(connection, on.node).volumes()?.empty_trash(request).await {
                Ok(response) => response.deleted.iter().try_for_each(output::line)?,
                Err(status) if status.code() == tonic::Code::PermissionDenied => {
                    return Err(status.into());
                }
                Err(status) => {
                    errors.push(Error::from(status).about(&format!("node {}", on.hostname)))
                }
            }
        }
        Error::join(errors)
    }
}

fn entry_row(Found { on, entry }: Found<'_>) -> Row {
    let cells = [
        entry.id.clone(),
        on.hostname.clone(),
        entry.volume.clone(),
        human::size(entry.size_bytes),
        human::duration(entry.age),
        entry.describe_reason(),
        entry.stack.clone().unwrap_or_default(),
        entry.created_at.to_string(),
    ];
    row(&COLUMNS, cells.map(Into::into))
}
