//! `swarmctl stats`: resource usage of containers on all nodes.

mod sources;
mod table;

use std::collections::BTreeMap;
use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output::format::{Format, list_for_stdout};
use ctl_client::output::{self, Screen};
use tokio::time::interval;

use sources::{Event, Sources};
use table::Table;

/// Time between two updates of the output, as in Docker.
const UPDATE_PERIOD: Duration = Duration::from_secs(1);
const SEARCH_PERIOD: Duration = Duration::from_secs(5);

/// Display a live stream of the resource usage of containers
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stats                                On a manager, all containers of the swarm
  swarmctl stats web db.1
  swarmctl stats --no-stream --format '{{.Name}} {{.CPUPerc}}'

The containers that use most of the processors come first.")]
pub struct Stats {
    /// Names, IDs or unique ID prefixes [default: all containers]
    #[arg(value_name = "TASK|SERVICE")]
    keys: Vec<String>,
    /// Show all containers of this node, not just running ones
    #[arg(short, long)]
    all: bool,
    /// Format output as table, json or a Go template such as {{.Name}}
    #[arg(long)]
    format: Option<Format>,
    /// Disable streaming stats and only pull the first result
    #[arg(long)]
    no_stream: bool,
    /// Do not truncate output
    #[arg(long)]
    no_trunc: bool,
}

impl Stats {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let mut sources = Sources::connect(host, self.keys.clone(), self.no_stream).await?;
        let mut table = Table::new(self.no_trunc);
        if self.all && self.keys.is_empty() {
            table.add_stopped(sources.stopped().await?);
        }
        self.search(&mut sources, &mut table).await?;
        // The error of each node whose stream has failed. The other nodes continue.
        let mut problems = BTreeMap::new();
        let mut screen = Screen::default();
        let mut updates = interval(UPDATE_PERIOD);
        let mut searches = interval(SEARCH_PERIOD);
        loop {
            tokio::select! {
                event = sources.next() => match event {
                    Event::Measured(node, containers) => {
                        problems.remove(&node);
                        table.update(node, containers);
                    }
                    Event::Ended(node, result) => {
                        // With `--no-stream`, the rows of the node are the result, so they stay.
                        if !self.no_stream {
                            table.remove_node(&node);
                        }
                        if let Err(error) = result {
                            problems.insert(node, error);
                        }
                        // A live view only ends once it has no rows left to show.
                        if sources.have_all_ended() && (self.no_stream || table.is_empty()) {
                            let has_only_errors = table.is_empty() && !problems.is_empty();
                            if !has_only_errors {
                                output::write(&self.text(&table)?)?;
                            }
                            return Error::join(problems.into_values().collect());
                        }
                    }
                },
                _ = updates.tick(), if !self.no_stream && !table.is_empty() => {
                    let warnings = problems.values().map(|problem| format!("warning: {problem}"));
                    screen.show(&self.text(&table)?, warnings)?;
                }
                _ = searches.tick(), if !self.no_stream => self.search(&mut sources, &mut table).await?,
            }
        }
    }

    async fn search(&self, sources: &mut Sources, table: &mut Table) -> Result<(), Error> {
        // Only the table on a terminal names the candidates of a canary, as in `service ps`.
        if self.format.is_none() && output::terminal_width().is_some() {
            table.candidates = sources.candidates().await?;
        }
        sources.open_new_streams().await
    }

    fn text(&self, table: &Table) -> Result<String, Error> {
        let quiet = false;
        list_for_stdout(&table.columns(), table.rows(), self.format.as_ref(), quiet)
    }
}
