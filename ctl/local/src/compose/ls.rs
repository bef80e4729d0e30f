//! `swarmctl compose ls`: lists the applications, which the labels of containers call projects.

use std::collections::BTreeMap;

use clap::Args;
use compose::{FILES_LABEL, PROJECT_LABEL};
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::filter::Filters;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::output;
use ctl_client::output::format::{Column, Format, Row, print_list, row, shown};
use itertools::Itertools as _;
use proto::local::Container;

use super::application::{all_local_containers, is_one_off};
use crate::container::ls::{is_running, state_from_message};

const COLUMNS: [Column; 3] =
    [shown("Name", "NAME"), shown("Status", "STATUS"), shown("ConfigFiles", "CONFIG FILES")];

/// List the applications of this machine
#[derive(Args, Debug)]
#[command(mut_args(help("name", "{{.Name}}")))]
#[command(mut_arg("quiet", |flag| flag.help("Only display names")))]
#[command(after_help = "Examples:
  swarmctl compose ls --all")]
pub(super) struct Ls {
    /// Show stopped applications too
    #[arg(short, long)]
    all: bool,
    #[command(flatten)]
    list: ListFlags,
}

impl Ls {
    pub(super) async fn run(self, host: &Host) -> Result<(), Error> {
        let filters = Filters::new(&self.list.filters, &["name"])?;
        let connection = host.connect().await?;
        let mut containers = all_local_containers(&connection).await?;
        containers
            .retain(|container| !is_one_off(container) && (self.all || is_running(container)));
        let mut projects: BTreeMap<&str, Vec<&Container>> = BTreeMap::new();
        for container in &containers {
            if let Some(name) = container.labels.get(PROJECT_LABEL) {
                projects.entry(name).or_default().push(container);
            }
        }
        projects.retain(|name, _| filters.any("name", |part| name.contains(part)));
        let rows = projects.iter().map(|(name, containers)| project_row(name, containers));
        print_compose_list(&COLUMNS, rows.collect(), self.list.format.as_ref(), self.list.quiet)
    }
}

fn project_row(name: &str, containers: &[&Container]) -> Row {
    let counts =
        containers.iter().counts_by(|container| state_from_message(container.state()).name());
    let states =
        counts.iter().sorted().map(|(state, count)| format!("{state}({count})")).join(", ");
    let lists = containers.iter().filter_map(|container| container.labels.get(FILES_LABEL));
    let files = lists.flat_map(|list| list.split(',')).unique().join(",");
    row(&COLUMNS, [name.into(), states.into(), files.into()])
}

/// Prints a list. As in Docker Compose, its JSON is a single array.
pub(super) fn print_compose_list(
    columns: &[Column],
    rows: Vec<Row>,
    format: Option<&Format>,
    is_quiet: bool,
) -> Result<(), Error> {
    if matches!(format, Some(Format::Json)) && !is_quiet {
        return Ok(output::line(serde_json::Value::from(rows))?);
    }
    print_list(columns, rows, format, is_quiet)
}
