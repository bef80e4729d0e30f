//! `swarmctl stack rollback`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use proto::control::RollbackStackRequest;

use super::files::StackName;
use super::progress::WaitFlags;
use super::report;
use crate::commands::service::Operation;

/// Return a stack to the latest earlier deployment that worked
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack rollback shop
  swarmctl stack rollback --wait --to 3 shop

After a rollback has ended, a second one undoes it. `swarmctl rollback` goes further back instead.")]
pub(crate) struct Rollback {
    #[command(flatten)]
    stack: StackName,
    /// Return to this deployment of `stack history` instead
    #[arg(long, value_name = "NUMBER")]
    to: Option<u64>,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Rollback {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let name = self.stack.resolve(host).await?;
        let connection = host.connect().await?;
        let request = RollbackStackRequest {
            name: name.clone(),
            to: self.to,
            ..RollbackStackRequest::default()
        };
        let changes = connection.control().rollback_stack(request).await?.into_plan()?;
        report::print_changes(&connection, &name, &changes).await?;
        self.wait.wait(&connection, &name, &changes, Operation::Rollback).await
    }
}
