//! `swarmctl service promote`

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::PromoteRequest;
use proto::control::promote_request::Of as PromoteTarget;
use types::Service;

use super::wait::{Operation, WaitFlags};

/// Continue an update with its next step, or resume a paused step
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service update --image web:2 --update-steps 5%,50% web
  swarmctl service promote web
  swarmctl service promote --all web")]
pub(crate) struct Promote {
    /// Name, ID or unique ID prefix
    service: String,
    /// Skip all remaining steps
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Promote {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let target = PromoteTarget::Service(self.service);
        for service in promote(&connection, target, self.all).await? {
            self.wait.wait(&connection, &service, Operation::Update).await?;
        }
        Ok(())
    }
}

/// Advances the stepwise updates of a service or stack. Prints and returns the affected services.
pub(crate) async fn promote(
    connection: &Connection,
    target: PromoteTarget,
    skips_remaining_steps: bool,
) -> Result<Vec<Service>, Error> {
    let request = PromoteRequest { of: Some(target), all: skips_remaining_steps };
    let services = connection.control().promote(request).await?.into_services()?;
    for service in &services {
        output::line(&service.spec.name)?;
    }
    Ok(services)
}
