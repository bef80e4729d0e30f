//! `swarmctl backup test-restore`: runs restore tests outside of their schedule.

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::RunBackupRequest;
use types::backup::{BackupRecord, BackupView};

use super::run::{Progress, key_of, wait};

/// Test now that the last backups can be restored
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl backup test-restore db
  swarmctl backup test-restore        All services with a backup, and the swarm itself

Another node that could run the service downloads and verifies the whole snapshot, without writing
it to a disk. The swarm does that by itself after the first backup, and then every 30 days.")]
pub(super) struct TestRestore {
    /// Service name or ID [default: all, and the swarm itself]
    service: Option<String>,
}

impl TestRestore {
    pub(super) async fn run(self, host: &Host) -> Result<(), Error> {
        let request = RunBackupRequest { key: key_of(self.service)?, is_test: true };
        let connection = host.connect().await?;
        let mut errors = vec![];
        for message in connection.control().run_backup(request).await?.records {
            let requested = BackupRecord::try_from(message)?;
            match Box::pin(outcome(&connection, &requested)).await {
                Ok(view) => {
                    output::line(format!("{}: read back on {}", requested.name, view.test_node))?
                }
                Err(error) => errors.push(error.about(&requested.name)),
            }
        }
        Error::join(errors)
    }
}

async fn outcome(connection: &Connection, requested: &BackupRecord) -> Result<BackupView, Error> {
    if !requested.has_snapshot() {
        return Err(Error::Failed("it has no snapshot yet".to_owned()));
    }
    let view = wait(connection, requested, |view| match &view.record.test {
        test if test.ended_at.is_set() && test.ended_at != requested.test.ended_at => {
            Progress::Ended
        }
        test if test.running_on.is_some() => Progress::Running,
        _ => Progress::Blocked("no node that could run the service is ready"),
    })
    .await?;
    match &view.record.test.failure {
        Some(failure) => Err(Error::Failed(format!(
            "node {} cannot restore it: {}",
            view.test_node, failure.error
        ))),
        None => Ok(view),
    }
}
