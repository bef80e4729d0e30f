//! `swarmctl backup run`: makes backups outside of their schedule.

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::RunBackupRequest;
use tokio::time::Instant;
use types::backup::{BackupRecord, BackupView};

use super::ls;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long the command waits for a task that does not run, or for managers that do not respond.
const ABSENCE_MAX: Duration = Duration::from_secs(30);

/// Make backups now, and wait for them
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl backup run db
  swarmctl backup run         All services with a backup, and the swarm itself")]
pub(super) struct Run {
    /// Service name or ID [default: all, and the swarm itself]
    service: Option<String>,
    /// Exit without waiting for the backups
    #[arg(short, long)]
    detach: bool,
}

impl Run {
    pub(super) async fn run(self, host: &Host) -> Result<(), Error> {
        let request = RunBackupRequest { key: key_of(self.service)?, is_test: false };
        let connection = host.connect().await?;
        let records = connection.control().run_backup(request).await?.records;
        let mut errors = vec![];
        for message in records.into_iter().filter(|_| !self.detach) {
            let requested = BackupRecord::try_from(message)?;
            match Box::pin(outcome(&connection, &requested)).await {
                Ok(view) => {
                    let pause = ls::pause(&view)
                        .map(|time| format!(", after a pause of {time}"))
                        .unwrap_or_default();
                    output::line(format!(
                        "{}: saved as {:.8}{pause}",
                        requested.name, view.record.result.snapshot
                    ))?;
                    for found in &view.record.result.paths {
                        output::note(super::paths::describe(&requested.name, found));
                    }
                }
                Err(error) => errors.push(error.about(&requested.name)),
            }
        }
        Error::join(errors)
    }
}

/// The key of a request, which is empty for all services.
pub(super) fn key_of(service: Option<String>) -> Result<String, Error> {
    if service.as_ref().is_some_and(String::is_empty) {
        return Err(Error::Usage("the name of the service is empty".to_owned()));
    }
    Ok(service.unwrap_or_default())
}

/// Waits for the first backup that has begun after the request.
async fn outcome(connection: &Connection, requested: &BackupRecord) -> Result<BackupView, Error> {
    let view = wait(connection, requested, |view| {
        if view.record.result.served_requests >= requested.requests {
            Progress::Ended
        } else if view.is_running {
            Progress::Running
        } else if view.record.expected_since.is_set() {
            Progress::Blocked("its task does not run; the backup follows when it does")
        } else {
            Progress::Blocked("no ready node of this release has its stopped volumes")
        }
    })
    .await?;
    let error = &view.record.result.error;
    if error.is_empty() { Ok(view) } else { Err(Error::Failed(error.clone())) }
}

pub(super) enum Progress {
    Ended,
    Running,
    /// The error, if this lasts.
    Blocked(&'static str),
}

pub(super) async fn wait(
    connection: &Connection,
    requested: &BackupRecord,
    progress_of: impl Fn(&BackupView) -> Progress,
) -> Result<BackupView, Error> {
    let mut seen_at = Instant::now();
    loop {
        let problem = match ls::list(connection).await {
            Ok(list) => {
                let found =
                    list.backups.into_iter().find(|view| view.record.subject == requested.subject);
                let view =
                    found.ok_or_else(|| Error::Failed("it no longer has a backup".to_owned()))?;
                match progress_of(&view) {
                    Progress::Ended => return Ok(view),
                    Progress::Running => None,
                    Progress::Blocked(reason) => Some(Error::Failed(reason.to_owned())),
                }
            }
            Err(error) => Some(error),
        };
        match problem {
            Some(error) if seen_at.elapsed() > ABSENCE_MAX => return Err(error),
            Some(_) => {}
            None => seen_at = Instant::now(),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
