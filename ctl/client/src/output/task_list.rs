//! Task lists of `service ps` and `node ps`. The task that should run in a slot comes first. The
//! others follow with the prefix ` \_ `, newest first.

use std::collections::BTreeMap;

use clap::Args;
use itertools::Itertools as _;
use proto::control::{Filter, ListServicesRequest, ListTasksRequest};
pub use report::without_digest;
use types::id::SHORT_ID_LEN;
use types::network::PublishedPort;
use types::node::{NodeState, NodeStatus};
use types::service::labels::UPDATE_STEPS;
use types::trial::Side;
use types::{NodeId, Service, ServiceId, Task, Timestamp, filter};

use crate::connection::connect::Connection;
use crate::error::Error;
use crate::flags::filter::checked;
use crate::flags::list::{ListFlags, help};
use crate::flags::node;
use crate::output::format::{Column, Format, Row, is_for_people, row, shown};
use crate::output::{human, natural};

const COLUMNS: [Column; 8] = [
    shown("ID", "ID"),
    shown("Name", "NAME"),
    shown("Image", "IMAGE"),
    shown("Node", "NODE"),
    shown("DesiredState", "DESIRED STATE"),
    shown("CurrentState", "CURRENT STATE"),
    shown("Error", "ERROR"),
    shown("Ports", "PORTS"),
];

const ERROR_CHARS_MAX: usize = 30;

/// Output options of task lists.
#[derive(Args, Debug)]
#[command(mut_args(help("id, name, node or desired-state", "{{.ID}} {{.Name}}")))]
pub struct TaskListOptions {
    #[command(flatten)]
    list: ListFlags,
    /// Do not map IDs to names
    #[arg(long)]
    no_resolve: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
}

impl TaskListOptions {
    /// Fetches and prints the tasks that any of the requests selects. One that fails, as for a
    /// missing service, does not hide the tasks of the others.
    pub async fn print(
        &self,
        connection: &Connection,
        requests: impl IntoIterator<Item = ListTasksRequest>,
    ) -> Result<(), Error> {
        let filters = checked(&self.list.filters, filter::TASK)?;
        let list = async |request| {
            let request = ListTasksRequest { filters: filters.clone(), ..request };
            Ok(connection.control().list_tasks(request).await?.into_tasks()?)
        };
        let is_for_people = is_for_people(self.list.format.as_ref());
        let (lists, nodes, trials) = tokio::join!(
            futures::future::join_all(requests.into_iter().map(list)),
            Nodes::fetch(connection, is_for_people),
            trials(connection)
        );
        let (lists, errors): (Vec<_>, Vec<Error>) = lists.into_iter().partition_result();
        if !lists.is_empty() {
            let tasks = lists.into_iter().flatten().unique_by(|task: &Task| task.id).collect();
            let now = Timestamp::now();
            let context = Context { nodes: nodes?, trials: trials?, now, is_for_people };
            self.list.print(&COLUMNS, self.rows(tasks, &context))?;
        }
        Error::join(errors.into_iter().unique_by(Error::to_string).collect())
    }

    fn rows(&self, tasks: Vec<Task>, context: &Context) -> Vec<Row> {
        let restarting = report::tasks::restarting(&tasks);
        let name = |task: &Task| {
            let trial = context.trials.get(&task.service_id).filter(|_| context.is_for_people);
            report::tasks::name(trial, task)
        };
        // Tasks are grouped by name. All unassigned tasks of a global service form one group.
        let mut tasks: Vec<(String, Task)> =
            tasks.into_iter().map(|task| (name(&task), task)).collect();
        tasks.sort_by(|(left_name, left), (right_name, right)| {
            natural::order(left_name, right_name)
                // After a rollback, the task that should run can be older than the failed tasks.
                .then(right.is_runnable().cmp(&left.is_runnable()))
                .then(right.meta.creation().cmp(&left.meta.creation()))
                .then(right.meta.version.cmp(&left.meta.version))
        });
        let mut previous_name = None;
        let mut rows = vec![];
        for (name, task) in tasks {
            let continues_slot = previous_name.as_ref() == Some(&name);
            let mut row = self.task_row(&task, &name, continues_slot, context);
            if context.is_for_people {
                row["Error"] = report::tasks::problem(&task).into();
                if restarting.contains(&task.id) {
                    row["CurrentState"] = "Restarting".into();
                }
            }
            rows.push(row);
            previous_name = Some(name);
        }
        rows
    }

    fn task_row(&self, task: &Task, name: &str, continues_slot: bool, context: &Context) -> Row {
        let Context { nodes, trials, now, is_for_people } = context;
        // Templates receive the name without prefix.
        let is_table = matches!(self.list.format, None | Some(Format::Table(_)));
        let prefix = if continues_slot && is_table { " \\_ " } else { "" };
        let node = match task.node_id {
            Some(id) if self.no_resolve => id.to_string(),
            Some(id) => nodes.name(id),
            None => String::new(),
        };
        let mut id = task.id.to_string();
        if !self.no_trunc && !self.list.quiet {
            id.truncate(SHORT_ID_LEN);
        }
        let image = if self.no_trunc {
            &*task.spec.container.image
        } else {
            without_digest(&task.spec.container.image)
        };
        let age = human::ago(*now, task.status.timestamp).to_lowercase();
        // The age is empty if the time is not set.
        let mut state =
            format!("{} {age}", capital(task.status.state.as_str())).trim_end().to_owned();
        if task.status.is_unhealthy() {
            state += " (unhealthy)";
        }
        state += nodes.stale_state_remark(task);
        // On a terminal, the name shows the side of a trial.
        state.extend(trial_remark(task, trials).filter(|_| !is_for_people));
        let cells = [
            id.into(),
            format!("{prefix}{name}").into(),
            image.into(),
            node.into(),
            capital(task.desired_state.as_str()).into(),
            state.into(),
            self.error_cell(&task.status.err).into(),
            ports(task).into(),
        ];
        row(&COLUMNS, cells)
    }

    fn error_cell(&self, error: &str) -> String {
        let one_line = error.replace(['\n', '\r'], " ");
        match one_line.chars().count() {
            0 => String::new(),
            count if self.no_trunc || count <= ERROR_CHARS_MAX => format!("\"{one_line}\""),
            _ => format!("\"{}…\"", truncate(&one_line, ERROR_CHARS_MAX - 1)),
        }
    }
}

/// All that the rows need besides their tasks.
struct Context {
    nodes: Nodes,
    trials: Trials,
    now: Timestamp,
    is_for_people: bool,
}

/// The services in a trial: an update in which candidate tasks run beside the stable ones.
type Trials = BTreeMap<ServiceId, Service>;

async fn trials(connection: &Connection) -> Result<Trials, Error> {
    // Only services with update steps can have a trial.
    let filters = vec![Filter { key: "label".to_owned(), value: UPDATE_STEPS.to_owned() }];
    let list = connection.control().list_services(ListServicesRequest { filters }).await?;
    let services = list.into_views()?.into_iter().map(|view| view.service);
    Ok(services
        .filter(|service| service.trial.is_some())
        .map(|service| (service.id, service))
        .collect())
}

/// A remark that names an active task as stable or candidate, with their share of the connections.
fn trial_remark(task: &Task, trials: &Trials) -> Option<String> {
    if !task.is_runnable() {
        return None;
    }
    let service = trials.get(&task.service_id)?;
    match service.side(task) {
        Side::Stable => {
            let stable_share = 100_u8.saturating_sub(service.open_trial()?.share);
            Some(format!(" (stable: {stable_share}%)"))
        }
        Side::Candidate => Some(format!(" (candidate, {})", service.trial_position()?)),
        Side::Withdrawn => None,
    }
}

/// Published ports of the node that forward to this task only, such as `*:32768->80/tcp`.
fn ports(task: &Task) -> String {
    let opened = task.status.container_status.iter().flat_map(|container| &container.ports);
    let mut texts = opened.map(|port| {
        let host_ip = port.host_ip.map_or("*".to_owned(), |ip| match ip {
            std::net::IpAddr::V4(ip) => ip.to_string(),
            std::net::IpAddr::V6(ip) => format!("[{ip}]"),
        });
        let PublishedPort { published_port, target_port, protocol, .. } = port;
        format!("{host_ip}:{published_port}->{target_port}/{protocol}")
    });
    texts.join(",")
}

/// Hostnames and statuses by node ID.
#[derive(Debug)]
struct Nodes(BTreeMap<NodeId, (String, NodeStatus)>);

impl Nodes {
    async fn fetch(connection: &Connection, is_for_people: bool) -> Result<Self, Error> {
        let nodes = node::nodes(connection).await?;
        let mut names = report::nodes::names(nodes.iter().filter(|_| is_for_people));
        let entries = nodes.into_iter().map(|node| {
            (node.id, (names.remove(&node.id).unwrap_or_else(|| node.hostname()), node.status))
        });
        Ok(Self(entries.collect()))
    }

    /// The hostname of a node, or the ID if the node was removed.
    fn name(&self, id: NodeId) -> String {
        let node = self.0.get(&id);
        node.map_or_else(|| id.to_string(), |(name, _)| name.clone())
    }

    /// A remark if the state of an unfinished task may be outdated, as its node does not report.
    fn stale_state_remark(&self, task: &Task) -> &'static str {
        if !task.holds_resources() {
            return "";
        }
        let Some((_, status)) = task.node_id.and_then(|id| self.0.get(&id)) else { return "" };
        match status.state {
            NodeState::Down => " (node down)",
            _ if status.is_unreachable || status.is_awaited => " (node unreachable)",
            NodeState::Disconnected => " (node disconnected)",
            NodeState::Unknown | NodeState::Ready => "",
        }
    }
}

/// The first `len` characters of a text.
pub fn truncate(text: &str, len: usize) -> String {
    text.chars().take(len).collect()
}

pub fn capital(text: &str) -> String {
    let mut chars = text.chars();
    chars
        .next()
        .map_or_else(String::new, |first| first.to_uppercase().collect::<String>() + chars.as_str())
}

#[cfg(test)]
mod tests;
