//! The reactions of commands to the objections that the managers have to the stop of a task.

use clap::Args;
use proto::control::StopAnywayRequest;

use crate::connection::connect::Connection;
use crate::error::Error;

/// The option of the commands that wait for objections to end.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct StopAnyway {
    /// Stop tasks although their set would lose a further member, or a migration runs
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

/// The options of the commands that the managers refuse because of objections.
#[derive(Args, Clone, Copy, Debug, Default)]
pub struct Overrule {
    /// Stop tasks although a service would stay down, or a set would lose a further member
    #[arg(long)]
    pub stop_anyway: bool,
    /// Has no effect, because the command does not ask
    #[arg(short, long, hide = true)]
    yes: bool,
}
