//! `swarmctl service rebalance`

use std::collections::BTreeSet;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::{PlannedMove, RebalanceRequest, RebalanceResponse};

use super::update_spec;
use super::wait::{Operation, WaitFlags};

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
        let dry_run = self.plan;
        let request = RebalanceRequest { keys: self.services, dry_run };
        let response = connection.control().rebalance(request).await?;
        print_moves(&response)?;
        output::warnings(&response.warnings);
        if dry_run {
            return Ok(());
        }
        let moved_services: BTreeSet<_> =
            response.moves.iter().map(|planned| &planned.service).collect();
        let mut errors = vec![];
        for name in moved_services {
            let service = update_spec::read(&connection, name).await?;
            match self.wait.wait(&connection, &service, Operation::Rebalance).await {
                // Ctrl-C ends the command. After other errors, the next service is still awaited.
                Err(error @ Error::Interrupted(_)) => return Err(error),
                result => errors.extend(result.err()),
            }
        }
        Error::join(errors)
    }
}

fn print_moves(response: &RebalanceResponse) -> Result<(), Error> {
    let task_name = |planned: &PlannedMove| format!("{}.{}", planned.service, planned.slot);
    let width = response.moves.iter().map(|planned| task_name(planned).len()).max().unwrap_or(0);
    for planned in &response.moves {
        let name = task_name(planned);
        output::line(format!("{name:<width$}   {} -> {}", planned.from, planned.to))?;
    }
    for (service, reason) in &response.skipped {
        output::note(format!("skipped {service}: {reason}"));
    }
    if response.moves.is_empty() {
        output::note("no task to move");
    }
    Ok(())
}
