//! `swarmctl unlock`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::secret_input;
use ctl_client::output;
use proto::daemon::get_status_response::State;
use proto::daemon::{GetStatusRequest, UnlockRequest};

/// Unlock a locked manager
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl unlock                             Prompt for the key
  swarmctl unlock < /root/unlock-key
  swarmctl unlock-key -q | ssh other swarmctl unlock")]
pub(crate) struct Unlock {}

impl Unlock {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let daemon = connection.daemon()?;
        // The state is checked first, so that the user is not prompted for a key in vain.
        let status = daemon.get_status(GetStatusRequest {}).await?;
        match status.state() {
            State::Locked => {}
            State::Inactive => {
                return Err(Error::Failed("this node is not part of a swarm".to_owned()));
            }
            State::Pending | State::Active | State::Error => {
                return Err(Error::Failed("swarm is not locked".to_owned()));
            }
        }
        let key = secret_input::from_prompt_or_stdin("unlock key")?;
        daemon.unlock(UnlockRequest { key }).await?;
        Ok(output::line("Swarm unlocked.")?)
    }
}
