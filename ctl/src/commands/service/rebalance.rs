//! `swarmctl service rebalance`

use std::collections::BTreeSet;

use clap::Args;
use proto::control::{PlannedMove, RebalanceRequest};

use super::update_spec;
use super::wait::{Operation, WaitFlags};
use crate::connection::connect::Host;
use crate::error::Error;
use crate::output;

/// Move running tasks to nodes with fewer tasks
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl service rebalance --plan
  swarmctl service rebalance
  swarmctl service rebalance mail    Also if its tasks stop before their replacements start")]
pub(crate) struct Rebalance {
    /// Name, ID or unique ID prefix [default: all services with the update order start-first]
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Show which tasks would move, without doing it
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    wait: WaitFlags,
}

impl Rebalance {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let request = RebalanceRequest { keys: self.services, dry_run: self.plan };
        let plan = connection.control().rebalance(request).await?;
        let task_name = |planned: &PlannedMove| format!("{}.{}", planned.service, planned.slot);
        let width = plan.moves.iter().map(|planned| task_name(planned).len()).max().unwrap_or(0);
        for planned in &plan.moves {
            output::line(format!(
                "{:<width$}   {} -> {}",
                task_name(planned),
                planned.from,
                planned.to
            ))?;
        }
        for (service, reason) in &plan.skipped {
            output::note(format!("skipped {service}: {reason}"));
        }
        if plan.moves.is_empty() {
            output::note("no task to move");
        }
        if self.plan {
            return Ok(());
        }
        let mut errors = vec![];
        for name in plan.moves.iter().map(|planned| &planned.service).collect::<BTreeSet<_>>() {
            let service = update_spec::read(&connection, name).await?;
            match self.wait.wait(&connection, &service, Operation::Rebalance).await {
                // Ctrl-C ends the command. After other errors, it waits for the next service.
                Err(error @ Error::Interrupted(_)) => return Err(error),
                result => errors.extend(result.err()),
            }
        }
        Error::join(errors)
    }
}
