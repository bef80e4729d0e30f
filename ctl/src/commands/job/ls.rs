//! `swarmctl job ls`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::filter::checked;
use ctl_client::flags::list::{ListFlags, help};
use ctl_client::output::format::{Column, Row, hidden, row, shown};
use ctl_client::output::{human, natural};
use proto::control::{JobView, ListServicesRequest};
use proto::convert::ServiceView;
use types::deployment::Stage;
use types::service::ServiceMode;
use types::{Service, Timestamp, filter};

const COLUMNS: [Column; 6] = [
    hidden("ID", "ID"),
    shown("Name", "NAME"),
    shown("Schedule", "SCHEDULE"),
    shown("LastRun", "LAST RUN"),
    shown("NextRun", "NEXT RUN"),
    shown("Status", "STATUS"),
];

const MINUTE_NANOS: u64 = 60_000_000_000;

/// List jobs
#[derive(Args, Debug)]
#[command(mut_args(help("id, name, label or mode", "{{.Name}} {{.Status}}")))]
#[command(after_help = "Examples:
  swarmctl job ls
  swarmctl job ls --format '{{.Name}} {{.NextRun}}'")]
pub(crate) struct Ls {
    #[command(flatten)]
    list: ListFlags,
}

impl Ls {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let filters = checked(&self.list.filters, filter::SERVICE)?;
        let control = host.connect().await?.control();
        let request = ListServicesRequest { filters };
        let views = control.list_services(request).await?.into_views()?;
        self.list.print(&COLUMNS, job_rows(views, Timestamp::now()))
    }
}

fn job_rows(mut views: Vec<ServiceView>, now: Timestamp) -> Vec<Row> {
    views.sort_by(|left, right| natural::order(&left.service.spec.name, &right.service.spec.name));
    let jobs = views.iter().filter_map(|view| Some((view, view.job.as_ref()?)));
    let rows = jobs.map(|(view, job)| {
        let service = &view.service;
        let last_run = match service.job_status {
            Some(status) if !service.awaits_first_run() => human::ago(now, status.last_execution),
            _ => String::new(),
        };
        let next_run = job.next_run.map_or_else(String::new, |nanos| {
            format!("in {}", human::duration(Timestamp(nanos).since(now)).to_lowercase())
        });
        let cells = [
            service.id.to_string().into(),
            service.spec.name.as_str().into(),
            schedule(service).into(),
            last_run.into(),
            next_run.into(),
            status(service, job, view.completed_tasks).into(),
        ];
        row(&COLUMNS, cells)
    });
    rows.collect()
}

/// The cron expression of a job, and its time zone if it has one; empty if it has no schedule.
pub(crate) fn schedule(service: &Service) -> String {
    let Some(cron) = &service.spec.schedule else { return String::new() };
    format!("{} {}", cron.expression.trim(), cron.timezone).trim_end().to_owned()
}

/// The text of the column STATUS.
pub(crate) fn status(service: &Service, job: &JobView, completed_tasks: u64) -> String {
    let progress = match service.spec.mode {
        ServiceMode::ReplicatedJob { total_completions, .. } => {
            format!("{completed_tasks}/{total_completions} completed")
        }
        _ => format!("{completed_tasks} completed"),
    };
    let state = match job.active_runs {
        _ if service.awaits_first_run() => "waiting".to_owned(),
        0 if service.stage() == Stage::Skipped => "skipped by a rollback".to_owned(),
        0 if job.has_failed => format!("failed ({progress})"),
        0 => "completed".to_owned(),
        1 => format!("running ({progress})"),
        runs => format!("{runs} runs ({progress})"),
    };
    // `scheduled_at` is the last time that a run was due, always a full minute: if no run has
    // started since, one was skipped. A change of the schedule also sets it, to any other time.
    let job_status = service.job_status.unwrap_or_default();
    let is_skipped = !service.awaits_first_run()
        && job_status.scheduled_at > job_status.last_execution
        && job_status.scheduled_at.0.is_multiple_of(MINUTE_NANOS);
    if is_skipped { format!("{state}, last time skipped") } else { state }
}

#[cfg(test)]
mod tests {
    use ctl_client::output::format::list;
    use types::service::JobStatus;
    use types::{Schedule, ServiceId, ServiceSpec};

    use super::*;

    /// The last time at which a run was due, a full minute.
    const DUE_SECS: u64 = 33 * 60;

    /// A job with 2 of 5 completions. A `last_run_secs` of 0 means that it has never run.
    fn view(number: u128, name: &str, last_run_secs: u64, job: JobView) -> ServiceView {
        let spec = ServiceSpec {
            name: name.into(),
            mode: ServiceMode::ReplicatedJob { max_concurrent: 1, total_completions: 5 },
            schedule: job.next_run.map(|_| Schedule {
                expression: "0 3 * * *".into(),
                timezone: "Europe/Berlin".into(),
                ..Schedule::default()
            }),
            ..ServiceSpec::default()
        };
        let mut service = Service::new(ServiceId::from_number(number), spec);
        service.job_status = Some(JobStatus {
            last_execution: Timestamp::from_secs(last_run_secs),
            scheduled_at: Timestamp::from_secs(DUE_SECS),
            ..JobStatus::default()
        });
        ServiceView {
            service,
            running_tasks: 0,
            desired_tasks: 0,
            completed_tasks: 2,
            job: Some(job),
            crashes: 0,
            needs_managers: None,
            awaits_masking: false,
        }
    }

    #[test]
    fn table_shows_runs() {
        let next_run = Some(Timestamp::from_secs(3600 * 5).0);
        let scheduled = |active_runs| JobView { active_runs, next_run, ..JobView::default() };
        let views = vec![
            view(1, "backup", DUE_SECS, scheduled(0)),
            view(2, "new", 0, scheduled(0)),
            view(3, "report", 1000, scheduled(1)),
            view(4, "import", 3000, JobView { has_failed: true, ..JobView::default() }),
            ServiceView { job: None, ..view(5, "web", 0, JobView::default()) },
        ];
        let rows = job_rows(views, Timestamp::from_secs(3600));
        let columns = |row: &Row| {
            let names = ["Name", "Schedule", "NextRun", "Status"];
            names.map(|name| row[name].as_str().unwrap().to_owned()).join("|")
        };
        assert_eq!(
            rows.iter().map(columns).collect::<Vec<_>>(),
            [
                "backup|0 3 * * * Europe/Berlin|in 4 hours|completed",
                "import|||failed (2/5 completed)",
                "new|0 3 * * * Europe/Berlin|in 4 hours|waiting",
                "report|0 3 * * * Europe/Berlin|in 4 hours|running (2/5 completed), last time skipped",
            ]
        );
        assert!(list(&COLUMNS, rows, None, false).unwrap().contains("NEXT RUN"));
    }
}
