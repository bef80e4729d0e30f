//! `swarmctl stack rollback`

use clap::Args;
use proto::control::RollbackStackRequest;
use proto::control::list_deployments_request::Of;

use super::progress::WaitFlags;
use super::report;
use crate::commands::history::deployments;
use crate::commands::service::Operation;
use crate::connection::connect::Host;
use crate::error::Error;

/// Return a stack to the latest earlier deployment that worked
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack rollback shop
  swarmctl stack rollback --wait --to 3 shop")]
pub(crate) struct Rollback {
    /// Stack name
    #[arg(value_name = "STACK")]
    name: String,
    /// Return to this deployment of `stack history` instead
    #[arg(long, value_name = "NUMBER")]
    to: Option<u64>,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Rollback {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        if self.to.is_some() {
            // Only checks that the daemon has a history: an older one would ignore `--to`.
            deployments(&connection, Of::Stack(self.name.clone())).await?;
        }
        let request = RollbackStackRequest { name: self.name.clone(), dry_run: false, to: self.to };
        let plan = connection.control().rollback_stack(request).await?.into_plan()?;
        report::changes(&connection, &self.name, &plan).await?;
        self.wait.wait(&connection, &self.name, &plan, Operation::Rollback).await
    }
}
