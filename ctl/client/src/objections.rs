//! The reactions of commands to the objections that the managers have to the stop of a task.

use std::collections::BTreeSet;
use std::io::{self, IsTerminal as _};

use clap::Args;
use proto::control::StopAnywayRequest;
use types::change_plan::Objection;

use crate::connection::connect::Connection;
use crate::error::Error;
use crate::output;

/// The option of the commands that wait for objections to end.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct StopAnyway {
    /// Stop tasks although another member of their set is down, or a migration runs
    #[arg(long)]
    pub stop_anyway: bool,
}

impl StopAnyway {
    /// With the option, ends the wait of these services' present updates.
    pub async fn apply(
        self,
        connection: &Connection,
        services: impl IntoIterator<Item = &str>,
    ) -> Result<(), Error> {
        if !self.stop_anyway {
            return Ok(());
        }
        let keys = services.into_iter().map(str::to_owned).collect();
        connection.control().stop_anyway(StopAnywayRequest { keys }).await?;
        Ok(())
    }
}

/// The option of the commands that ask about objections.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Consent {
    /// Do not ask if a service would stay down, or a set would lose a further member
    #[arg(short, long)]
    pub yes: bool,
}

impl Consent {
    /// Prints the objections. On a terminal, it then asks, and fails unless the user agrees.
    pub async fn obtain(self, objections: &[&Objection]) -> Result<(), Error> {
        for objection in objections {
            output::note(format!("warning: {}", objection.reason));
        }
        let asks = !objections.is_empty() && !self.yes && io::stdin().is_terminal();
        let services = BTreeSet::from_iter(objections.iter().map(|found| found.service.as_str()));
        let effect = format!("This stops tasks of {}.", Vec::from_iter(services).join(", "));
        if asks && !output::confirm_or_recommend(&effect, "--yes").await? {
            return Err(Error::Failed("nothing was changed".to_owned()));
        }
        Ok(())
    }
}
