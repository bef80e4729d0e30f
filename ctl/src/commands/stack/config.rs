//! `swarmctl stack config`

use std::time::Duration;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::connection::daemon_address::DaemonAddress;
use ctl_client::error::Error;
use ctl_client::output;
use types::stack::Rules;

use super::files::{FileFlags, Files};
use super::stored::{Choice, RulesName, Stored};

/// The command also works without a swarm, so it does not wait long for one.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

/// Print the merged and checked Compose files
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl stack config -c shop.yml -c production.yml")]
pub(crate) struct Config {
    #[command(flatten)]
    files: FileFlags,
    /// Do not replace variables
    #[arg(long)]
    skip_interpolation: bool,
    /// Read the files with these rules [default: those of the deployed stack, or else docker]
    #[arg(long, value_enum)]
    rules: Option<RulesName>,
}

impl Config {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        // The command takes no stack name, so the files or the directory provide it.
        let stack_name = None;
        let mut files = self.files.files(stack_name, Choice::new(self.rules, Rules::Docker))?;
        let stored = match self.rules {
            Some(_) => Stored::default(),
            None => stored_if_known(host, &mut files).await,
        };
        files.input.keeps_variables = self.skip_interpolation;
        let project = files.load(stored)?;
        for warning in &project.warnings {
            output::note(format!("warning: {warning}"));
        }
        Ok(output::write(&project.to_yaml())?)
    }
}

/// Warns if there is a swarm that does not tell the rules of the stack.
async fn stored_if_known(host: &Host, files: &mut Files) -> Stored {
    let lookup = async { files.find_stack(&host.connect().await?).await };
    let is_local = matches!(host.daemon(), Ok(Some(DaemonAddress::Socket(_))));
    let cause = match tokio::time::timeout(LOOKUP_TIMEOUT, lookup).await {
        Ok(Ok(stored)) => return stored,
        Ok(Err(Error::Connect(_))) if is_local => return Stored::default(),
        Ok(Err(error)) if error.needs_manager() => return Stored::default(),
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the swarm does not answer".to_owned(),
    };
    output::note(format!("warning: assuming `--rules docker`: {cause}"));
    Stored::default()
}
