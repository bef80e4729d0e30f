//! `swarmctl route logs`. Each proxy keeps its own requests, so the command reads from all of them.

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::{self, LocalBoxStream};
use proto::containers::{WatchRequestsRequest, WatchRequestsResponse};
use types::route::{LoggedRequest, ProxyStatus, RouteList, host_and_path};
use types::{Node, Timestamp};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Show the latest requests to routes
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl route logs -f shop.example.com
  swarmctl route logs --tail 20
  swarmctl route logs --failed --slow --since 12h --until 6h shop.example.com

A line has the time in UTC, the node, the visitor, the method, the path, the status, the time until
the response began, and the service. The status 499 means that the visitor did not wait for it.
A failed or slow request also names its task. Each node keeps its last 4,096 requests, and the
failed and slow ones of three days, all without their queries.")]
pub(crate) struct Logs {
    /// Host of a route [default: all requests, with their hosts]
    #[arg(value_name = "HOST")]
    name: Option<String>,
    /// Follow new requests
    #[arg(short, long, conflicts_with = "until")]
    follow: bool,
    /// Number of earlier requests to show [default: all]
    #[arg(short = 'n', long, value_name = "NUMBER")]
    tail: Option<usize>,
    /// Show only requests with a status from 500 on
    #[arg(long)]
    failed: bool,
    /// Show only requests that took a second or more; with --failed, show both kinds
    #[arg(long)]
    slow: bool,
    #[command(flatten)]
    period: Period,
}

/// The time that a list covers.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct Period {
    /// Begin at a timestamp (2026-01-02T13:23:37Z) or relative time (42m)
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// End at a timestamp or relative time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
}

fn parse_time(text: &str) -> Result<Timestamp, String> {
    types::timestamp::point(text, Timestamp::now())
}

impl Period {
    pub(crate) fn range(self) -> Result<std::ops::RangeInclusive<Timestamp>, Error> {
        let range = self.since.unwrap_or_default()..=self.until.unwrap_or(Timestamp(u64::MAX));
        let problem = || Error::Usage("--since must be earlier than --until".to_owned());
        if range.is_empty() { Err(problem()) } else { Ok(range) }
    }
}

/// A request, and the hostname of the node that has answered it.
pub(crate) struct Entry {
    pub(crate) node: String,
    pub(crate) request: LoggedRequest,
}

/// New requests of a node, and the number of those that it has forgotten before they were read.
pub(crate) struct Batch {
    pub(crate) entries: Vec<Entry>,
    missed: u64,
}

/// The requests of all proxies.
pub(crate) struct Reading {
    /// Oldest first.
    pub(crate) earlier: Vec<Entry>,
    pub(crate) later: LocalBoxStream<'static, Result<Batch, Error>>,
    /// One for each node that cannot be read.
    pub(crate) errors: Vec<Error>,
}

impl Logs {
    pub(super) async fn run(self, connection: &Connection) -> Result<(), Error> {
        let period = self.period.range()?;
        let host = match &self.name {
            Some(name) if name.contains('/') => {
                return Err(Error::Usage(format!(
                    "invalid host {name:?}: omit the path and the scheme"
                )));
            }
            Some(name) => host_and_path(name).map_err(Error::Usage)?.0,
            None => String::new(),
        };
        let selects =
            |request: &LoggedRequest| self.selects(request) && period.contains(&request.time);
        let print = |entries: &[Entry]| {
            let mut page = String::new();
            let now = Timestamp::now();
            for entry in entries.iter().filter(|entry| selects(&entry.request)) {
                let time = show_time(entry.request.time, now);
                output::push_line(&mut page, format!("{time} {}", entry.describe(&host)));
            }
            output::write(&page)
        };
        let Reading { mut earlier, mut later, errors } =
            read(connection, &host, self.follow).await?;
        earlier.retain(|entry| selects(&entry.request));
        print(&earlier[earlier.len().saturating_sub(self.tail.unwrap_or(usize::MAX))..])?;
        if !self.follow {
            return Error::join(errors);
        }
        output::warnings(&errors);
        while let Some(batch) = later.next().await {
            match batch {
                Ok(Batch { entries, missed }) => {
                    if missed > 0 {
                        output::note(format_args!(
                            "{} missed",
                            output::human::count(missed, "request")
                        ));
                    }
                    print(&entries)?;
                }
                Err(error) => output::note(format_args!("warning: {error}")),
            }
        }
        Err(Error::Failed("no node sends its requests: see `swarmctl node ls`".to_owned()))
    }

    fn selects(&self, request: &LoggedRequest) -> bool {
        !(self.failed || self.slow)
            || (self.failed && request.status >= 500)
            || (self.slow && request.duration >= LoggedRequest::SLOW)
    }
}

/// The time of day, after the date if it would be ambiguous.
pub(crate) fn show_time(time: Timestamp, now: Timestamp) -> String {
    let start = if now.since(time) < Duration::from_hours(24) { "2026-01-01T".len() } else { 0 };
    time.to_string().chars().take("2026-01-01T12:00:00".len()).skip(start).collect()
}

impl Entry {
    /// The line without its time. It names the host of the request unless that is `selected_host`.
    /// The caller must escape it.
    pub(crate) fn describe(&self, selected_host: &str) -> String {
        let LoggedRequest { duration, client, method, host, path, status, service, task, .. } =
            &self.request;
        // A visitor must not add columns.
        let shown_host =
            if host == selected_host { String::new() } else { host.replace(' ', "%20") };
        let service = if service.is_empty() { "-" } else { service };
        let task = task.as_ref().map(|name| format!(" {name}")).unwrap_or_default();
        let node = &self.node;
        format!(
            "{node} {client} {method} {shown_host}{path} {status} {}ms {service}{task}",
            duration.as_millis()
        )
    }
}

/// Reads the requests to a host from all nodes with a proxy; with an empty host, all requests.
pub(crate) async fn read(
    connection: &Connection,
    host: &str,
    follow: bool,
) -> Result<Reading, Error> {
    let (RouteList { routes, proxies, .. }, mut nodes) =
        tokio::try_join!(super::list(connection), ctl_client::flags::node::nodes(connection))?;
    let asked = LoggedRequest { host: host.to_owned(), ..LoggedRequest::default() };
    if !routes.iter().any(|status| host.is_empty() || asked.is_for(&status.route.host)) {
        let what = if host.is_empty() { "the swarm" } else { host };
        return Err(Error::Failed(format!("{what} has no route: see `swarmctl route ls`")));
    }
    let targets = proxies.into_iter().map(|proxy| (take_id(&mut nodes, &proxy), proxy));
    let opening = targets.map(async |(id, proxy)| {
        let request = WatchRequestsRequest { host: host.to_owned(), follow };
        let opened =
            tokio::time::timeout(RESPONSE_TIMEOUT, open(connection, &id, &proxy.hostname, request));
        let silent = |_| Error::Failed("it does not respond".to_owned());
        opened.await.map_err(silent).flatten().map_err(|error| error.about(&proxy.hostname))
    });
    let mut earlier = vec![];
    let mut streams = vec![];
    let mut errors = vec![];
    for opened in join_all(opening).await {
        match opened {
            Ok((first, stream)) => {
                earlier.extend(first.entries);
                streams.push(stream);
            }
            Err(error) => errors.push(error),
        }
    }
    earlier.sort_by_key(|entry| entry.request.time);
    Ok(Reading { earlier, later: stream::select_all(streams).boxed_local(), errors })
}

/// The ID of the node of a proxy. Machines from one image can have the same hostname.
fn take_id(nodes: &mut Vec<Node>, proxy: &ProxyStatus) -> String {
    let named = nodes.iter().enumerate().filter(|(_, node)| node.hostname() == proxy.hostname);
    let found = named
        .max_by_key(|(_, node)| (node.status.addr == proxy.addr, node.manager_status.is_some()));
    let index = found.map(|(index, _)| index);
    index.map_or_else(|| proxy.hostname.clone(), |index| nodes.swap_remove(index).id.to_string())
}

/// The requests that a node has kept, and its later ones.
async fn open(
    connection: &Connection,
    id: &str,
    node: &str,
    request: WatchRequestsRequest,
) -> Result<(Batch, LocalBoxStream<'static, Result<Batch, Error>>), Error> {
    let mut responses = connection.containers_of(id)?.watch_requests(request).await?;
    let first = to_batch(node, responses.message().await?.unwrap_or_default())?;
    let node = node.to_owned();
    let later = responses.map(move |response| {
        to_batch(&node, response.map_err(|status| Error::from(status).about(&node))?)
    });
    Ok((first, later.boxed_local()))
}

fn to_batch(node: &str, response: WatchRequestsResponse) -> Result<Batch, Error> {
    let entries = response
        .requests
        .into_iter()
        .map(|request| Ok(Entry { node: node.to_owned(), request: request.try_into()? }));
    Ok(Batch { entries: entries.collect::<Result<_, Error>>()?, missed: response.missed })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn proxies_with_one_hostname_are_read_from_their_own_nodes() {
        let node = |last: u8| {
            let mut node = types::testing::node(last.into());
            node.description.get_or_insert_default().hostname = "vm".to_owned();
            node.status.addr = Some([10, 0, 0, last].into());
            node
        };
        let mut nodes = vec![node(1), node(2), node(3)];
        for expected in [node(2), node(1)] {
            let addr = expected.status.addr;
            let proxy = ProxyStatus {
                hostname: "vm".to_owned(),
                addr,
                is_down: false,
                is_disconnected: false,
                problem: String::new(),
            };
            assert_eq!(take_id(&mut nodes, &proxy), expected.id.to_string());
        }
    }

    #[test]
    fn request_from_more_than_a_day_ago_has_its_date() {
        let shown = |now| show_time(Timestamp::from_secs(3600), Timestamp::from_secs(now));
        assert_eq!([shown(24 * 3600), shown(25 * 3600)], ["01:00:00", "1970-01-01T01:00:00"]);
    }
}
