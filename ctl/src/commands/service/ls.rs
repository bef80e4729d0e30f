//! `swarmctl service ls`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::filter::checked;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::flags::parse::port;
use ctl_client::output::format::{Column, Row, is_default_table, is_for_people, row, shown};
use ctl_client::output::natural;
use ctl_client::output::task_list::without_digest;
use itertools::Itertools as _;
use proto::control::ListServicesRequest;
use proto::convert::ServiceView;
use types::id::short_id;
use types::network::PublishMode;
use types::service::ServiceMode;
use types::{Service, filter};

const COLUMNS: [Column; 6] = [
    shown("ID", "ID"),
    shown("Name", "NAME"),
    shown("Mode", "MODE"),
    shown("Replicas", "REPLICAS"),
    shown("Image", "IMAGE"),
    shown("Ports", "PORTS"),
];

/// List services
#[derive(Args, Debug)]
#[command(mut_args(help("id, name, label or mode", "{{.Name}} {{.Replicas}}")))]
#[command(after_help = "Examples:
  swarmctl service ls
  swarmctl service ls --filter label=owner=ops
  swarmctl service ls --format '{{.Name}} {{.Replicas}}'")]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
}

impl Ls {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let filters = checked(&self.list.filters, filter::SERVICE)?;
        let connection = host.connect().await?;
        let list = connection.control().list_services(ListServicesRequest { filters }).await?;
        print(&connection, &self.list, list.into_views()?).await
    }
}

pub(crate) async fn print(
    connection: &Connection,
    list: &ListFlags,
    mut views: Vec<ServiceView>,
) -> Result<(), Error> {
    let mut rows = rows(&mut views, list);
    if is_for_people(list.format.as_ref()) {
        // A terminal shows both versions of a release in progress, and restarts.
        for (row, view) in rows.iter_mut().zip(&views) {
            let service = &view.service;
            row["Image"] = report::services::image(service).into();
            if service.is_turned_off {
                row["Replicas"] = report::services::STOPPED.into();
            } else if service.open_trial().is_some() {
                let tasks = connection.list_tasks(vec![service.id.to_string()]).await?;
                let stable = [view.running_tasks, view.desired_tasks];
                row["Replicas"] = report::services::trial_counts(service, stable, &tasks).into();
            } else {
                row["Replicas"] =
                    report::services::with_restarts(task_counts(view), view.crashes).into();
            }
        }
    }
    list.print(&COLUMNS, rows)
}

/// Sorts the services by name, and returns their rows.
fn rows(views: &mut [ServiceView], list: &ListFlags) -> Vec<Row> {
    views.sort_by(|left, right| natural::order(&left.service.spec.name, &right.service.spec.name));
    views.iter().map(|view| service_row(view, list)).collect()
}

fn service_row(view: &ServiceView, list: &ListFlags) -> Row {
    let service = &view.service;
    // Scripts parse this column as Docker formats it, so only the default table shows the step of a
    // trial (a canary or blue-green deployment).
    let replicas = match service.trial_position() {
        Some(position) if is_default_table(list.format.as_ref()) => {
            format!("{}/{} (trial {position})", view.running_tasks, view.desired_tasks)
        }
        _ => task_counts(view),
    };
    let id = service.id.to_string();
    let shown_id = if list.quiet { id.as_str() } else { short_id(&id) };
    let cells = [
        shown_id.into(),
        service.spec.name.as_str().into(),
        service.spec.mode.as_str().into(),
        replicas.into(),
        without_digest(&service.spec.task.container.image).into(),
        ports(service).into(),
    ];
    row(&COLUMNS, cells)
}

/// The ports of the routing mesh, including allocated ones. Ports in host mode belong to tasks.
fn ports(service: &Service) -> String {
    let endpoint = &service.endpoint;
    // After a change of the spec, the allocated ports are outdated for a moment.
    let ports = if endpoint.spec == service.spec.endpoint {
        &endpoint.ports
    } else {
        &service.spec.endpoint.ports
    };
    ports.iter().filter(|port| port.mode == PublishMode::Ingress).map(port::shown).join(", ")
}

/// The numbers of running and desired tasks, and of those that have done their work.
fn task_counts(view: &ServiceView) -> String {
    let spec = &view.service.spec;
    let running = view.running_tasks;
    let desired = view.desired_tasks;
    let completed = view.completed_tasks;
    let total = match spec.mode {
        ServiceMode::ReplicatedJob { total_completions, .. } => Some(total_completions),
        ServiceMode::GlobalJob {} => Some(desired + completed),
        ServiceMode::Replicated { .. } | ServiceMode::Global {} => {
            (completed > 0).then_some(desired + completed)
        }
    };
    let max_per_node = spec.task.placement.max_replicas;
    match total {
        Some(total) => format!("{running}/{desired} ({completed}/{total} completed)"),
        None if max_per_node > 0 => format!("{running}/{desired} (max {max_per_node} per node)"),
        None => format!("{running}/{desired}"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ctl_client::output::format::list;
    use types::{ServiceId, ServiceSpec};

    use super::*;

    fn view(number: u128, name: &str, mode: ServiceMode, max_replicas: u64) -> ServiceView {
        let mut spec = ServiceSpec { name: name.into(), mode, ..ServiceSpec::default() };
        let task = Arc::make_mut(&mut spec.task);
        task.container.image = "registry:5000/web:1@sha256:00".into();
        task.placement.max_replicas = max_replicas;
        let service = Service::new(ServiceId::from_number(number), spec);
        let completed_tasks = if mode.is_job() { 2 } else { 0 };
        ServiceView {
            service,
            running_tasks: 1,
            desired_tasks: 3,
            completed_tasks,
            job: None,
            crashes: 0,
            needs_managers: None,
            awaits_masking: false,
        }
    }

    #[test]
    fn table_matches_docker() {
        let replicated = ServiceMode::Replicated { replicas: 3 };
        let job = ServiceMode::ReplicatedJob { max_concurrent: 3, total_completions: 10 };
        let no_limit = 0;
        let mut views = vec![
            view(1, "web10", replicated, 2),
            view(2, "web2", replicated, no_limit),
            view(3, "agent", ServiceMode::Global {}, no_limit),
            view(4, "migrate", job, no_limit),
        ];
        let flags = ListFlags::default();
        assert_eq!(
            list(&COLUMNS, rows(&mut views, &flags), flags.format.as_ref(), flags.quiet).unwrap(),
            "ID             NAME      MODE             REPLICAS               IMAGE                 PORTS\n\
             000000000000   agent     global           1/3                    registry:5000/web:1\n\
             000000000000   migrate   replicated-job   1/3 (2/10 completed)   registry:5000/web:1\n\
             000000000000   web2      replicated       1/3                    registry:5000/web:1\n\
             000000000000   web10     replicated       1/3 (max 2 per node)   registry:5000/web:1\n"
        );
    }
}
