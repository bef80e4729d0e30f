//! `swarmctl container ls`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::filter::Filter;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::flags::node::{NodesFlags, Sizes};
use ctl_client::output::format::{Column, Row, hidden, labels, row, shown, table_only};
use ctl_client::output::human;
use ctl_client::output::task_list::without_digest;
use proto::local::{self as wire, ListRequest};
use selection::container::{Container, Selection, State};
use types::Timestamp;
use types::id::short_id;

use super::ports;
use crate::cells::abbreviate;

/// `Size` must stay the last column, because `--size` shows it by its position.
const COLUMNS: [Column; 17] = [
    shown("ID", "CONTAINER ID"),
    shown("Image", "IMAGE"),
    shown("Command", "COMMAND"),
    shown("RunningFor", "CREATED"),
    shown("Status", "STATUS"),
    shown("Ports", "PORTS"),
    // In tables, the name of a task is followed by `(task)`. Templates get the plain `Names`.
    table_only("MarkedNames", "NAMES"),
    hidden("Names", "NAMES"),
    hidden("CreatedAt", "CREATED AT"),
    hidden("State", "STATE"),
    hidden("HealthStatus", "HEALTH STATUS"),
    hidden("Networks", "NETWORKS"),
    hidden("Mounts", "MOUNTS"),
    hidden("LocalVolumes", "LOCAL VOLUMES"),
    hidden("Labels", "LABELS"),
    hidden("IsTask", "IS TASK"),
    hidden("Size", "SIZE"),
];

/// Length of a command in tables, without quotes.
const COMMAND_LEN: usize = 20;
/// Length of a mount in tables.
const MOUNT_LEN: usize = 15;

/// List the containers of a node, with those of tasks
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl container ls --all
  swarmctl container ls --all-nodes
  swarmctl container ls --filter status=exited --format '{{.Names}}: {{.Status}}'
  swarmctl container rm $(swarmctl container ls --all --quiet --filter label=stage=test)")]
pub struct Ps {
    #[command(flatten)]
    ls: Ls,
    #[command(flatten)]
    nodes: NodesFlags,
}

impl Ps {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let Self { ls, nodes } = self;
        let selection = ls.selection()?;
        let read = async |connection: &Connection| -> Result<Vec<Row>, Error> {
            Ok(ls.rows(&ls.read(connection, &selection).await?))
        };
        let print = |columns: &[Column], rows| ls.print(columns, rows);
        nodes.list(host, ls.columns(), Sizes::computed_if(ls.size), read, print).await
    }
}

/// The flags of lists of containers.
#[derive(Args, Debug)]
#[command(mut_args(help(
    "ancestor, before, exited, expose, health, id, is-task, label, name, network, publish, since, \
     status or volume",
    "{{.Names}}"
)))]
pub(crate) struct Ls {
    /// Show all containers, not just running ones
    #[arg(short, long)]
    pub(crate) all: bool,
    /// Show the last created containers, running or not (-1 = all)
    #[arg(
        short = 'n',
        long,
        value_name = "NUMBER",
        default_value = "-1",
        hide_default_value = true,
        allow_hyphen_values = true
    )]
    last: i64,
    /// Show the latest created container, running or not
    #[arg(short, long)]
    latest: bool,
    #[command(flatten)]
    list: ListFlags,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Display the size of the files that each container has written
    #[arg(short, long)]
    size: bool,
}

impl Ls {
    /// Adds a filter to those of the user.
    pub(crate) fn with_filter(mut self, key: &str, value: &str) -> Self {
        self.list.filters.push(Filter { key: key.to_owned(), value: value.to_owned() });
        self
    }

    /// The containers that the flags select.
    pub(crate) async fn containers(&self, host: &Host) -> Result<Vec<Container>, Error> {
        let selection = self.selection()?;
        self.read(&host.connect().await?, &selection).await
    }

    fn selection(&self) -> Result<Selection<'_>, Error> {
        let count_max = if self.latest {
            Some(1)
        } else {
            // Zero also means all containers, like a negative number.
            usize::try_from(self.last).ok().filter(|last| *last > 0)
        };
        Ok(Selection::new(&self.list.filters, self.all, count_max)?)
    }

    async fn read(
        &self,
        connection: &Connection,
        selection: &Selection<'_>,
    ) -> Result<Vec<Container>, Error> {
        let request = ListRequest {
            all: selection.needs_all(),
            with_size: self.size,
            with_details: selection.needs_details(),
        };
        let client = connection.local_containers()?;
        let messages = client.list(request).await?.containers;
        let mut containers =
            messages.into_iter().map(container_from_message).collect::<Result<Vec<_>, _>>()?;
        selection.apply(&mut containers)?;
        Ok(containers)
    }

    pub(crate) fn rows(&self, containers: &[Container]) -> Vec<Row> {
        let now = Timestamp::now();
        containers.iter().map(|container| self.container_row(container, now)).collect()
    }

    pub(crate) fn columns(&self) -> Vec<Column> {
        let mut columns = COLUMNS;
        if self.size {
            columns[COLUMNS.len() - 1] = shown("Size", "SIZE");
        }
        columns.into()
    }

    pub(crate) fn print(&self, columns: &[Column], rows: Vec<Row>) -> Result<(), Error> {
        self.list.print(columns, rows)
    }

    fn container_row(&self, container: &Container, now: Timestamp) -> Row {
        let shorten = |text: &str, len: usize| {
            if self.no_trunc { text.to_owned() } else { abbreviate(text, len) }
        };
        let id =
            if self.no_trunc { container.id.clone() } else { short_id(&container.id).to_owned() };
        let image = match container.image.strip_prefix("sha256:") {
            _ if self.no_trunc => container.image.as_str(),
            Some(digits) => short_id(digits),
            None => without_digest(&container.image),
        };
        let marked_name = if container.is_task {
            format!("{} (task)", container.name)
        } else {
            container.name.clone()
        };
        let mounts = container.mounts.iter().map(|mount| shorten(mount, MOUNT_LEN));
        // A bind mount is listed by its absolute path, and a volume by its name.
        let volumes = container.mounts.iter().filter(|mount| !mount.starts_with('/'));
        let cells = [
            id.into(),
            image.into(),
            format!("\"{}\"", shorten(&container.command.join(" "), COMMAND_LEN)).into(),
            human::ago(now, container.created).into(),
            container.status(now).into(),
            ports::summary(&container.ports).into(),
            marked_name.into(),
            container.name.clone().into(),
            container.created.to_string().into(),
            container.state.name().into(),
            container.health.clone().into(),
            container.networks.join(",").into(),
            mounts.collect::<Vec<_>>().join(",").into(),
            volumes.count().to_string().into(),
            labels(&container.labels),
            container.is_task.into(),
            size_text(container).into(),
        ];
        row(&COLUMNS, cells)
    }
}

/// Whether a container has a process, or will have one again.
pub fn is_running(container: &wire::Container) -> bool {
    state_from_message(container.state()).is_running()
}

pub(crate) fn state_from_message(state: wire::State) -> State {
    match state {
        wire::State::Created => State::Created,
        wire::State::Running => State::Running,
        wire::State::Paused => State::Paused,
        wire::State::Restarting => State::Restarting,
        wire::State::Exited => State::Exited,
        wire::State::Removing => State::Removing,
        wire::State::Dead => State::Dead,
    }
}

fn container_from_message(message: wire::Container) -> Result<Container, Error> {
    Ok(Container {
        state: state_from_message(message.state()),
        ports: message.ports.into_iter().map(TryInto::try_into).collect::<Result<_, _>>()?,
        created: Timestamp(message.created),
        started: Timestamp(message.started),
        finished: Timestamp(message.finished),
        id: message.id,
        name: message.name,
        image: message.image,
        image_id: message.image_id,
        command: message.command,
        exit_code: message.exit_code,
        health: message.health,
        labels: message.labels,
        networks: message.networks,
        mounts: message.mounts,
        is_task: message.is_task,
        size_bytes: message.size_bytes,
        total_size_bytes: message.total_size_bytes,
        restart_count: message.restart_count,
        network_keys: message.network_keys,
        mount_targets: message.mount_targets,
        ancestors: message.ancestors,
    })
}

/// The size of the writable layer, and as "virtual" the total with the image if it was requested.
fn size_text(container: &Container) -> String {
    let written = human::size(container.size_bytes);
    match container.total_size_bytes {
        0 => written,
        total => format!("{written} (virtual {})", human::size(total)),
    }
}

#[cfg(test)]
mod tests;
