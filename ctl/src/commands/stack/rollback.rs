//! `swarmctl stack rollback`

use clap::Args;
use proto::control::RollbackStackRequest;

use super::progress::WaitFlags;
use super::report;
use crate::commands::service::Operation;
use crate::connection::connect::Host;
use crate::error::Error;

/// Return a stack to the state before its last deployment
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack rollback shop
  swarmctl stack rollback --wait shop")]
pub(crate) struct Rollback {
    /// Stack name
    #[arg(value_name = "STACK")]
    name: String,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Rollback {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let request = RollbackStackRequest {
            name: self.name.clone(),
            dry_run: false,
        };
        let response = connection.control().rollback_stack(request).await?;
        let plan = response.into_inner().plan.unwrap_or_default().try_into()?;
        report::changes(&connection, &self.name, &plan).await?;
        let wait = self
            .wait
            .wait(&connection, &self.name, &plan, Operation::Rollback);
        wait.await
    }
}
