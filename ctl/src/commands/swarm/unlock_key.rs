//! `swarmctl unlock-key`

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::output;
use proto::control::{GetUnlockKeyRequest, UpdateClusterRequest};

use super::unlock_instructions;

/// Display or rotate the unlock key
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl unlock-key
  swarmctl unlock-key -q > /root/unlock-key
  swarmctl unlock-key --rotate      Offline managers need the old key once more")]
pub(crate) struct UnlockKey {
    /// Only display the key
    #[arg(short, long)]
    quiet: bool,
    /// Rotate the unlock key
    #[arg(long)]
    rotate: bool,
}

impl UnlockKey {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let control = connection.control();
        if self.rotate {
            let request =
                UpdateClusterRequest { rotate_unlock_key: true, ..UpdateClusterRequest::default() };
            control.update_cluster(request).await?;
            if !self.quiet {
                output::text("Successfully rotated manager unlock key.\n")?;
            }
        }
        let key = control.get_unlock_key(GetUnlockKeyRequest {}).await?.unlock_key;
        if key.is_empty() {
            return Err(Error::Failed(
                "no unlock key is set: enable autolock with `swarmctl update --autolock=true`"
                    .to_owned(),
            ));
        }
        let text = if self.quiet { key } else { unlock_instructions(&key) };
        Ok(output::text(text)?)
    }
}
