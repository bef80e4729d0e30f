//! The questions before a deployment takes a risk, or replaces files.

use std::io::IsTerminal as _;

use ctl_client::error::Error;
use ctl_client::output;

#[derive(clap::Args, Clone, Copy, Debug)]
pub(super) struct Question {
    /// Do not ask before many files are sent, or files on a node are replaced
    #[arg(short, long)]
    pub(super) yes: bool,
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
