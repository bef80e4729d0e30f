//! The questions before a deployment takes a risk, or sends private files.

use std::io::IsTerminal as _;

use ctl_client::connection::connect::Connection;
use ctl_client::connection::consent;
use ctl_client::error::Error;
use ctl_client::output;
use types::risk::RiskKinds;

/// Whether a deployment asks before it sends private files.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    Never,
    AboutFiles,
}

/// Fails unless the user accepts these kinds of the risks that were just printed.
pub(super) async fn confirm_risks(connection: &Connection, kinds: &RiskKinds) -> Result<(), Error> {
    let open = RiskKinds(&kinds.0 - &connection.accepted().0);
    if open.0.is_empty() || consent::confirm(&open).await {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "nothing was deployed: remove the risk that the warnings name, or accept it with --accept {open}"
    )))
}

/// Fails unless the user agrees to send the files that were just named.
pub(super) async fn confirm_files() -> Result<(), Error> {
    if std::io::stdin().is_terminal()
        && output::confirm_or_recommend("The warnings above name a risk.", "--yes").await?
    {
        return Ok(());
    }
    let problem =
        "nothing was deployed: remove the risk that the warnings name, or accept it with --yes";
    Err(Error::Failed(problem.to_owned()))
}
