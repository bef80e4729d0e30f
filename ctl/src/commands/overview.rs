//! `swarmctl overview`: one screen that says whether all is well.

mod counters;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::human::{self, count};
use ctl_client::output::table::table;
use ctl_client::output::{self, Screen};
use dashboard::Backend as _;
use itertools::Itertools as _;
use report::{ServiceView, Snapshot};
use types::route::Tls;
use types::{Timestamp, escape};

use self::counters::Counters;
use super::dashboard::Client;

/// Maximum number of nodes, stacks or problems that are listed.
const ROWS_MAX: usize = 10;
/// The time for which the requests to a canary are counted before the first output.
const COUNTED_TIME: Duration = Duration::from_secs(2);
const WATCH_PERIOD: Duration = Duration::from_secs(1);
/// Some findings appear without a change of the swarm, such as a late certificate.
const SNAPSHOT_AGE_MAX: Duration = Duration::from_mins(1);

/// Show on one screen whether all is well in the swarm
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl overview
  swarmctl overview --watch

During a canary, it counts the requests to both versions for 2 seconds, and with --watch since its
start. Unlike `swarmctl doctor`, it does not test the machines, ports and DNS records.")]
pub(crate) struct Overview {
    /// Follow changes until Ctrl-C
    #[arg(short, long)]
    watch: bool,
}

impl Overview {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let client = Client::connect(host).await?;
        let mut pulse = client.pulse().await.map_err(Error::Failed)?;
        let mut swarm = client.snapshot().await.map_err(Error::Failed)?;
        if !swarm.is_swarm() {
            let problem = "only a manager has an overview: run it there, or create a swarm with \
                           `swarmctl init`";
            return Err(Error::Failed(problem.to_owned()));
        }
        let mut read_at = Timestamp::now();
        let mut screen = Screen::default();
        let mut shown = String::new();
        let mut warning = pulse.warning.clone();
        let mut counters = Counters::default();
        if counters.read(&client, &swarm).await {
            tokio::time::sleep(COUNTED_TIME).await;
        }
        loop {
            counters.read(&client, &swarm).await;
            let text = page(&swarm, &counters, warning.as_deref(), Timestamp::now());
            if !self.watch {
                return Ok(output::write(&text)?);
            }
            if text != shown {
                screen.show(&format!("{text}\n"), std::iter::empty())?;
                shown = text;
            }
            tokio::time::sleep(WATCH_PERIOD).await;
            let refresh = async {
                let next = client.pulse().await?;
                let is_old = Timestamp::now().since(read_at) > SNAPSHOT_AGE_MAX;
                if next.version != pulse.version || is_old {
                    swarm = client.snapshot().await?;
                    read_at = Timestamp::now();
                }
                pulse = next;
                Ok::<_, String>(pulse.warning.clone())
            };
            warning =
                refresh.await.unwrap_or_else(|error| Some(format!("This is outdated: {error}")));
        }
    }
}

/// `warning` is the reason why the snapshot may be outdated.
fn page(swarm: &Snapshot, counters: &Counters, warning: Option<&str>, now: Timestamp) -> String {
    let problems = problem_lines(swarm);
    let verdict = if problems.is_empty() { "All is well" } else { "Needs attention" };
    let headline = format!("{}: {}", warning.unwrap_or(verdict), swarm.totals());
    let mut summaries = vec![backups(swarm, now)];
    summaries.extend(certificates(swarm, now));
    let sections = [
        lines(&[headline]),
        lines(&problems),
        nodes(swarm),
        stacks(swarm),
        lines(&releases(swarm, counters, now)),
        lines(&summaries),
    ];
    sections.into_iter().filter(|section| !section.is_empty()).join("\n")
}

fn lines(lines: &[String]) -> String {
    let width = output::terminal_width().unwrap_or(usize::MAX);
    lines.iter().map(|line| output::wrap(&escape::value(line), width)).collect()
}

/// A table with the first rows. `command` lists all of them.
fn short_table<const N: usize>(header: [&str; N], rows: &[[String; N]], command: &str) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let escaped =
        |row: &[String; N]| row.iter().map(|cell| escape::value(cell).into_owned()).collect();
    let mut cells = vec![header.map(str::to_owned).to_vec()];
    cells.extend(rows.iter().take(ROWS_MAX).map(escaped));
    table(&cells) + &lines(Vec::from_iter(omitted(rows.len(), command)).as_slice())
}

fn omitted(total: usize, command: &str) -> Option<String> {
    (total > ROWS_MAX).then(|| format!("and {} more: see `swarmctl {command}`", total - ROWS_MAX))
}

fn problem_lines(swarm: &Snapshot) -> Vec<String> {
    let problems = report::problems(swarm.findings.iter().collect());
    let mut lines = vec![];
    for problem in problems.iter().take(ROWS_MAX) {
        let finding = problem.finding;
        let level = if finding.is_error { "error" } else { "warning" };
        let names = problem.subjects.iter().map(|subject| subject.name()).join(", ");
        lines.push(format!("{level}: {names}: {}", finding.problem));
        let consequences = problem.consequences.iter().take(ROWS_MAX);
        lines.extend(consequences.map(|(name, effect)| format!("  - {name}: {}", effect.problem)));
        lines.push(format!("  {}", finding.remedy));
    }
    lines.extend(omitted(problems.len(), "doctor"));
    lines
}

fn nodes(swarm: &Snapshot) -> String {
    let running = swarm.tasks.iter().filter(|task| swarm.is_running(task));
    let task_counts = running.counts_by(|task| task.node_id);
    let mut nodes = swarm.nodes_by_name();
    if nodes.len() > ROWS_MAX {
        nodes.sort_by_key(|view| view.is_ready());
    }
    let rows = nodes.into_iter().map(|view| {
        let node = &view.node;
        let state = match node.spec.availability {
            types::node::Availability::Active => node.status.summary(),
            availability => format!("{}, {availability}", node.status.summary()),
        };
        let tasks = task_counts.get(&Some(node.id)).unwrap_or(&0).to_string();
        [view.name.clone(), state, view.role(), tasks, node.engine_version().to_owned()]
    });
    short_table(["NODE", "STATE", "ROLE", "TASKS", "VERSION"], &rows.collect::<Vec<_>>(), "node ls")
}

/// One row for each stack, and for each service without a stack.
fn stacks(swarm: &Snapshot) -> String {
    let mut groups = BTreeMap::<_, Vec<&ServiceView>>::new();
    for view in swarm.services.iter().filter(|view| view.job.is_none()) {
        let key = view.stack().map_or((true, view.name()), |stack| (false, stack));
        groups.entry(key).or_default().push(view);
    }
    let rows = groups.into_iter().map(|((is_service, name), views)| {
        let running: u64 = views.iter().map(|view| view.running.min(view.desired)).sum();
        let desired: u64 = views.iter().map(|view| view.desired).sum();
        let addresses = views.iter().flat_map(|view| {
            let routes = view.service.spec.routes();
            let urls = routes.iter().map(|route| super::route::marked(swarm.url(route), route));
            urls.chain(view.ports()).collect::<Vec<_>>()
        });
        let tasks = match views.iter().filter(|view| view.service.is_turned_off).count() {
            0 => format!("{running}/{desired}"),
            stopped if stopped == views.len() => report::services::STOPPED.to_owned(),
            stopped => format!("{running}/{desired}, {} stopped", count(stopped, "service")),
        };
        let kind = if is_service {
            "service".to_owned()
        } else {
            format!("stack, {}", count(views.len(), "service"))
        };
        [
            name.to_owned(),
            kind,
            report::services::with_restarts(tasks, views.iter().map(|view| view.crashes).sum()),
            addresses.collect::<Vec<_>>().join(", "),
        ]
    });
    short_table(["NAME", "KIND", "TASKS", "ADDRESSES"], &rows.collect::<Vec<_>>(), "service ls")
}

fn releases(swarm: &Snapshot, counters: &Counters, now: Timestamp) -> Vec<String> {
    let described = swarm.services.iter().filter_map(|view| {
        let service = &view.service;
        report::services::release(service)?;
        let counts =
            report::services::trial_counts(service, [view.running, view.desired], &swarm.tasks);
        let counts =
            counts.unwrap_or_else(|| format!("{} of {} updated", view.updated, view.desired));
        let headline =
            format!("Release of {}: {}, {counts}", view.name(), report::services::image(service));
        let message = report::tasks::update_message(service.update_status.as_ref()?, &swarm.tasks);
        Some([vec![headline, format!("  {message}")], counters.describe(service, now)].concat())
    });
    described.take(ROWS_MAX).flatten().collect()
}

fn backups(swarm: &Snapshot, now: Timestamp) -> String {
    let records = || swarm.backups.iter().map(|backup| &backup.record);
    let states = records().counts_by(|record| record.state().as_str());
    if states.is_empty() {
        return "Backups: none; `swarmctl backup setup` enables them".to_owned();
    }
    let mut parts: Vec<String> =
        states.iter().sorted().map(|(state, number)| format!("{number} {state}")).collect();
    let oldest =
        records().filter(|record| record.has_snapshot()).map(|record| record.result.saved_at).min();
    parts.extend(
        oldest.map(|time| format!("the oldest from {}", human::ago(now, time).to_lowercase())),
    );
    format!("Backups: {}", parts.join(", "))
}

fn certificates(swarm: &Snapshot, now: Timestamp) -> Option<String> {
    let with_tls = swarm.routes.iter().filter(|view| view.status.route.tls != Tls::Off);
    let by_host: BTreeMap<_, _> = with_tls.map(|view| (&view.status.route.host, view)).collect();
    let valid = by_host.values().filter(|view| view.status.not_after > now).count();
    // A host without a certificate comes first, because its expiry is zero.
    let (host, first) = by_host.iter().min_by_key(|(_, view)| view.status.not_after)?;
    Some(format!("Certificates: {valid} of {} valid; {host}: {}", by_host.len(), first.certificate))
}
