//! `swarmctl compose ps`

use std::collections::BTreeSet;

use clap::Args;
use compose::{ONE_OFF_LABEL, PROJECT_LABEL, SERVICE_LABEL};
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use ctl_client::output::format::{hidden, shown};
use selection::container::Container;

use super::project::{ProjectFlags, is_selected};
use crate::container::ls::Ls;

/// Position of the column with the service, as in Docker Compose.
const SERVICE_COLUMN: usize = 3;

/// List the containers of an application
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl compose ps --all
  swarmctl compose ps --format '{{.Service}}: {{.Status}}'")]
pub(super) struct Ps {
    /// Services [default: all]
    #[arg(value_name = "SERVICE")]
    names: Vec<String>,
    /// Include containers of services that are not in the files, unless it is --orphans=false
    #[arg(long, default_value = "true")]
    orphans: bool,
    /// Only display the names of the services
    #[arg(long)]
    services: bool,
    /// Only show containers in this state, such as running or exited
    #[arg(long, value_name = "STATE")]
    status: Vec<String>,
    #[command(flatten)]
    list: Ls,
}

impl Ps {
    pub(super) async fn run(self, host: &Host, flags: &ProjectFlags) -> Result<(), Error> {
        // With an explicit project name, the files are only needed for `--orphans=false`.
        let (project_name, project) = match flags.explicit_name(host).await? {
            Some(name) if self.orphans => (name, None),
            Some(_) | None => {
                let project = flags.open_without_secrets(host, &self.names).await?.project;
                (project.name.clone(), Some(project))
            }
        };
        let mut list = self.list.with_filter("label", &format!("{PROJECT_LABEL}={project_name}"));
        // A single service becomes a filter, so that `--last` counts only its containers.
        if let [service] = &self.names[..] {
            list = list.with_filter("label", &format!("{SERVICE_LABEL}={service}"));
        }
        for status in &self.status {
            list = list.with_filter("status", status);
        }
        let mut containers = list.containers(host).await?;
        // Containers of `compose run`, labeled `True`, are only shown with `--all` or `--status`.
        if !list.all && self.status.is_empty() {
            containers.retain(|container| {
                container.labels.get(ONE_OFF_LABEL).is_none_or(|value| value != "True")
            });
        }
        containers.retain(|container| {
            let service = service_of(container);
            let is_known = project.as_ref().is_some_and(|project| project.has_service(service));
            is_selected(&self.names, service) && (self.orphans || is_known)
        });
        if self.services {
            let services: BTreeSet<&str> = containers.iter().map(service_of).collect();
            return Ok(services.into_iter().try_for_each(output::line)?);
        }
        let mut columns = list.columns();
        let mut rows = list.rows(&containers);
        columns.insert(SERVICE_COLUMN, shown("Service", "SERVICE"));
        // Templates that were written for Docker Compose use these names.
        columns.extend([
            hidden("Name", "NAME"),
            hidden("Project", "PROJECT"),
            hidden("Health", "HEALTH"),
            hidden("ExitCode", "EXIT CODE"),
        ]);
        for (row, container) in rows.iter_mut().zip(&containers) {
            let cells: [(&str, serde_json::Value); 5] = [
                ("Service", service_of(container).into()),
                ("Name", container.name.clone().into()),
                ("Project", project_name.clone().into()),
                ("Health", container.health.clone().into()),
                ("ExitCode", container.exit_code.into()),
            ];
            row.extend(cells.map(|(key, value)| (key.to_owned(), value)));
        }
        list.print(&columns, rows)
    }
}

/// The name of a container's service; empty if it has no such label.
fn service_of(container: &Container) -> &str {
    container.labels.get(SERVICE_LABEL).map_or("", String::as_str)
}
