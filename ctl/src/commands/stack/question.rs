//! The question that a deployment asks before it takes a risk.

use std::io::IsTerminal as _;

use ctl_client::error::Error;
use ctl_client::output;

/// The risks that need the consent of the user. The others are warnings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    Never,
    /// Those of sending files.
    AboutFiles,
    /// Also those that the managers find. A first deployment only asks about them on a terminal.
    AboutRisks,
}

/// Fails unless the user accepts the risks that were just printed.
pub(super) async fn confirm() -> Result<(), Error> {
    if std::io::stdin().is_terminal()
        && output::confirm_or_recommend("The warnings above name a risk.", "--yes").await?
    {
        return Ok(());
    }
    let problem =
        "nothing was deployed: remove the risk that the warnings name, or accept it with --yes";
    Err(Error::Failed(problem.to_owned()))
}
