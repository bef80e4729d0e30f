//! `swarmctl service logs`. The commands `logs`, `stack logs` and `compose logs` reuse its flags
//! and its output.

use std::collections::BTreeMap;

use clap::Args;
use futures::future::join_all;
use itertools::Itertools as _;
use proto::control::{GetServiceRequest, ServiceLogsRequest, ServiceLogsResponse};
use proto::logs::{LogLine, LogOptions, LogStream};
use proto::rpc::Streaming;
use types::Timestamp;
use types::id::short_id;

use crate::connection::connect::{Connection, Host};
use crate::error::Error;
use crate::output;

/// Fetch the logs of a service or task
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service logs web
  swarmctl service logs -f --tail 10 --timestamps web
  swarmctl service logs --since 10m --raw web.1

With --since or --until, the logs include the lines of removed tasks.")]
pub struct Logs {
    /// Name, ID or unique ID prefix
    #[arg(required = true, value_name = "SERVICE|TASK")]
    keys: Vec<String>,
    /// Follow log output
    #[arg(short, long)]
    follow: bool,
    /// Number of lines to show from the end of the logs
    #[arg(short = 'n', long, default_value = "all", value_name = "NUMBER|all")]
    #[arg(value_parser = parse_tail, allow_hyphen_values = true)]
    tail: Tail,
    /// Show logs since a timestamp (2026-01-02T13:23:37Z) or relative time (42m)
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Show logs before a timestamp or relative time
    #[arg(long, value_name = "TIME", conflicts_with = "follow")]
    until: Option<String>,
    /// Show extra details provided to logs: labels, environment variables and tag
    #[arg(long)]
    details: bool,
    /// Show timestamps
    #[arg(short, long)]
    timestamps: bool,
    /// Do not neatly format logs
    #[arg(long)]
    raw: bool,
    /// Do not map IDs to names
    #[arg(long)]
    no_resolve: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
    /// Do not include task IDs in output
    #[arg(long)]
    no_task_ids: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tail {
    All,
    Last(u64),
}

fn parse_tail(text: &str) -> Result<Tail, String> {
    match text {
        // Docker accepts -1 for all lines.
        "all" | "-1" => Ok(Tail::All),
        text => text
            .parse()
            .map(Tail::Last)
            .map_err(|_| "it must be a number of lines or \"all\"".to_owned()),
    }
}

/// The logs that the managers are sending.
pub struct Opened {
    batches: Streaming<ServiceLogsResponse>,
    names: Names,
}

impl Logs {
    pub async fn run(self, host: &Host) -> Result<(), Error> {
        let options = self.options()?;
        let connection = host.connect().await?;
        self.print_all(&connection, self.open(&connection, options).await?).await
    }

    /// The same flags for other services or tasks.
    pub fn with_keys(self, keys: Vec<String>) -> Self {
        Self { keys, ..self }
    }

    pub fn keys(&self) -> &[String] {
        &self.keys
    }

    pub fn options(&self) -> Result<LogOptions, Error> {
        // The request has times in nanoseconds since 1970, and 0 for a flag that is not given.
        let parse_time = |flag: &str, text: &Option<String>| match text {
            None => Ok(Timestamp::default()),
            Some(text) => types::timestamp::point(text, Timestamp::now()).map_err(|problem| {
                Error::Usage(format!("invalid value {text:?} for --{flag}: {problem}"))
            }),
        };
        let Timestamp(since) = parse_time("since", &self.since)?;
        let Timestamp(until) = parse_time("until", &self.until)?;
        Ok(LogOptions {
            follow: self.follow,
            tail: match self.tail {
                Tail::All => None,
                Tail::Last(lines) => Some(lines),
            },
            since,
            no_stdout: false,
            no_stderr: false,
            until,
            details: self.details,
            with_removed_tasks: self.since.is_some() || self.until.is_some(),
        })
    }

    /// Requests the logs of all services and tasks, which the managers collect.
    pub async fn open(
        &self,
        connection: &Connection,
        options: LogOptions,
    ) -> Result<Opened, Error> {
        let request = ServiceLogsRequest { keys: self.keys.clone(), options: Some(options) };
        let mut names = Names::default();
        // A name that is missing afterward is looked up with its line, which also reports errors.
        let read_ahead = async { self.raw || names.read(connection, &self.keys).await.is_ok() };
        let control = connection.control();
        let (batches, _) = tokio::join!(control.service_logs(request), read_ahead);
        Ok(Opened { batches: batches?, names })
    }

    pub async fn print_all(&self, connection: &Connection, opened: Opened) -> Result<(), Error> {
        let Opened { mut batches, mut names } = opened;
        while let Some(batch) = batches.message().await? {
            for line in batch.lines {
                let origin = if self.raw {
                    String::new()
                } else {
                    self.origin(connection, &mut names, &line).await?
                };
                self.print(&origin, &line)?;
            }
            if !batch.incomplete.is_empty() {
                output::note("warning: incomplete log stream:");
            }
            for reason in batch.incomplete {
                output::note(format!("  {reason}"));
            }
        }
        Ok(())
    }

    /// Prints a line after `origin`, the text that names its task and node; empty for none. Unless
    /// `--raw` is given, control sequences are escaped on a terminal.
    pub fn print(&self, origin: &str, line: &LogLine) -> Result<(), Error> {
        let time = self.timestamps.then(|| fixed_width(Timestamp(line.timestamp)) + " ");
        let prefix = time.unwrap_or_default() + origin + &details_text(&line.details);
        let stream = if line.stream == i32::from(LogStream::Stderr) {
            output::Stream::Stderr
        } else {
            output::Stream::Stdout
        };
        // A part of a line gets no line break, so that the next part continues it. With an origin,
        // each part is a line of its own, because the origin must start a line.
        let stays_open = line.is_partial && origin.is_empty();
        let end = if stays_open { "" } else { "\n" };
        Ok(output::container_text(stream, &prefix, &line.line, end, self.raw)?)
    }

    async fn origin(
        &self,
        connection: &Connection,
        names: &mut Names,
        line: &LogLine,
    ) -> Result<String, Error> {
        if !self.no_resolve {
            names.look_up(connection, line).await?;
        }
        Ok(self.task_and_node(names, line) + " | ")
    }

    /// `service.slot.task@node`, padded to align the lines.
    fn task_and_node(&self, names: &mut Names, line: &LogLine) -> String {
        let short = |id: &str| {
            if self.no_trunc { id.to_owned() } else { short_id(id).to_owned() }
        };
        let task_name = if self.no_resolve { None } else { names.of_task(line) };
        let has_name = task_name.is_some();
        let mut name = task_name.unwrap_or_else(|| short(&line.service_id));
        if !self.no_task_ids || !has_name {
            name = format!("{name}.{}", short(&line.task_id));
        }
        let node = match names.nodes.get(&line.node_id) {
            Some(hostname) if !self.no_resolve => hostname.clone(),
            _ => short(&line.node_id),
        };
        let origin = format!("{name}@{node}");
        names.width = names.width.max(origin.chars().count());
        crate::output::table::padded(&origin, names.width)
    }
}

fn details_text(details: &types::Labels) -> String {
    let text = details.iter().map(|(name, value)| format!("{name}={value}")).join(",");
    if text.is_empty() { text } else { text + " " }
}

/// A time in RFC 3339 with always nine decimals, which aligns the lines.
pub fn fixed_width(at: Timestamp) -> String {
    let text = at.to_string();
    let without_zone = text.trim_end_matches('Z');
    let (secs, fraction) = without_zone.split_once('.').unwrap_or((without_zone, ""));
    format!("{secs}.{fraction:0<9}Z")
}

/// The names of tasks and nodes by ID. Unknown IDs are looked up on demand.
#[derive(Debug, Default)]
struct Names {
    tasks: BTreeMap<String, String>,
    /// For the lines of removed tasks.
    services: BTreeMap<String, String>,
    nodes: BTreeMap<String, String>,
    /// The width to which origins are padded: the length of the longest one so far.
    width: usize,
}

impl Names {
    fn of_task(&self, line: &LogLine) -> Option<String> {
        // A task that is removed while its lines arrive keeps its name.
        self.tasks
            .get(&line.task_id)
            .cloned()
            .or_else(|| report::tasks::name_of_removed(self.services.get(&line.service_id)?, line))
    }

    async fn look_up(&mut self, connection: &Connection, line: &LogLine) -> Result<(), Error> {
        let LogLine { service_id, task_id, node_id, .. } = line;
        let is_removed = line.slot.is_some();
        let has_name = self.tasks.contains_key(task_id)
            || (is_removed && self.services.contains_key(service_id));
        if has_name && self.nodes.contains_key(node_id) {
            return Ok(());
        }
        self.read(connection, std::slice::from_ref(service_id)).await?;
        // What is removed or unreadable is shown by its ID. The entries also prevent further lookups.
        self.nodes.entry(node_id.clone()).or_insert_with(|| node_id.clone());
        let entry = if is_removed {
            self.services.entry(service_id.clone())
        } else {
            self.tasks.entry(task_id.clone())
        };
        entry.or_insert_with(|| short_id(service_id).to_owned());
        Ok(())
    }

    /// Adds the nodes, and those of the services that exist, with their tasks.
    #[boxed::local_future]
    async fn read(&mut self, connection: &Connection, services: &[String]) -> Result<(), Error> {
        let control = connection.control();
        let reads = services.iter().map(async |key| {
            let service = control.get_service(GetServiceRequest { key: key.clone() });
            tokio::join!(service, connection.list_tasks(vec![key.clone()]))
        });
        let (nodes, found) = tokio::join!(connection.list_nodes(), join_all(reads));
        for view in nodes? {
            self.nodes.insert(view.node.id.to_string(), view.node.hostname());
        }
        for (response, tasks) in found {
            let (Ok(response), Ok(tasks)) = (response, tasks) else { continue };
            let service = response.into_view()?.service;
            // Only a terminal names the candidates of a canary, as in `service ps`.
            let trial = output::terminal_width().map(|_| &service);
            for task in tasks {
                self.tasks.insert(task.id.to_string(), report::tasks::name(trial, &task));
            }
            self.services.insert(service.id.to_string(), service.spec.name);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        logs: Logs,
    }

    fn parse(flags: &[&str]) -> Logs {
        CommandLine::try_parse_from(["logs"].iter().chain(flags).chain(&["web"])).unwrap().logs
    }

    #[test]
    fn origin_depends_on_flags() {
        let full_id_len = 25;
        let line = LogLine {
            service_id: "s".repeat(full_id_len),
            task_id: "t".repeat(full_id_len),
            node_id: "n".repeat(full_id_len),
            ..LogLine::default()
        };
        let mut names = Names::default();
        names.tasks.insert(line.task_id.clone(), "web.1".into());
        names.nodes.insert(line.node_id.clone(), "alpha".into());
        for (flags, expected) in [
            (vec![], "web.1.tttttttttttt@alpha".to_owned()),
            (vec!["--no-task-ids"], "web.1@alpha".to_owned()),
            (vec!["--no-trunc"], format!("web.1.{}@alpha", "t".repeat(full_id_len))),
            (vec!["--no-resolve"], "ssssssssssss.tttttttttttt@nnnnnnnnnnnn".to_owned()),
        ] {
            names.width = 0;
            assert_eq!(parse(&flags).task_and_node(&mut names, &line), expected, "{flags:?}");
        }
        names.width = 15;
        assert_eq!(parse(&["--no-task-ids"]).task_and_node(&mut names, &line), "web.1@alpha    ");
    }

    #[test]
    fn period_includes_removed_tasks_under_their_names() {
        let with_removed = |flags: &[&str]| parse(flags).options().unwrap().with_removed_tasks;
        assert!(with_removed(&["--since", "1h"]) && with_removed(&["--until", "1h"]));
        assert!(!with_removed(&["--tail", "5"]));
        let mut names = Names::default();
        names.services.insert("s".into(), "web".into());
        for (slot, expected) in [(2, "web.2"), (0, "web.n")] {
            let line = LogLine {
                service_id: "s".into(),
                node_id: "n".into(),
                slot: Some(slot),
                ..LogLine::default()
            };
            assert_eq!(names.of_task(&line).as_deref(), Some(expected));
        }
    }

    #[test]
    fn tails_are_parsed_and_details_and_times_formatted() {
        assert_eq!(parse(&[]).tail, Tail::All);
        assert_eq!(parse(&["--tail", "5"]).tail, Tail::Last(5));
        assert_eq!(parse(&["-n", "-1"]).tail, Tail::All);
        assert!(parse_tail("x").is_err());
        let labels =
            [("a", "1"), ("b", "2")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(details_text(&labels.into()), "a=1,b=2 ");
        assert_eq!(details_text(&types::Labels::new()), "");
        assert_eq!(
            fixed_width(Timestamp(1_700_000_000_500_000_000)),
            "2023-11-14T22:13:20.500000000Z"
        );
    }
}
