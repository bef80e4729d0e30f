//! `swarmctl job run`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::{GetServiceRequest, RunJobRequest};

use crate::commands::service::{Operation, WaitFlags};

/// Run a job now, and wait until it has completed
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl job run backup
  swarmctl job run --detach backup

Exits with 1 if a task of the job fails for good.")]
pub(crate) struct Run {
    /// Name, ID or unique ID prefix
    #[arg(value_name = "JOB")]
    job: String,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Run {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let lookup = GetServiceRequest { key: self.job.clone() };
        let before = connection.control().get_service(lookup).await?.into_view()?;
        let request = RunJobRequest { key: self.job.clone() };
        let service = connection.control().run_job(request).await?.into_service()?;
        let was_active = before.job.map_or(before.running_tasks > 0, |job| job.active_runs > 0);
        if was_active && service.job_status.is_none_or(|status| status.earlier_runs == 0) {
            let name = &service.spec.name;
            output::note(format!("warning: job {name} was still running, and that run is stopped"));
        }
        output::line(&self.job)?;
        self.wait.wait(&connection, &service, Operation::JobRun).await
    }
}
