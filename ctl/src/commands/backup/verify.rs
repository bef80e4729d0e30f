//! `swarmctl backup verify`: checks a backup file without restoring it.

use std::path::PathBuf;

use clap::Args;
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::secret_input::{self, KeyUse};
use ctl_client::output;
use ctl_client::output::human;
use proto::daemon::GetStatusRequest;
use types::Timestamp;

use super::{file, images, summary};

/// Check that a backup file is complete and can be restored
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl backup verify swarm.backup
  swarmctl backup verify --key-file /root/backup.key /backups/swarm.backup

Works without a daemon. On a node, the backup must be from its swarm.")]
pub(super) struct Verify {
    /// Backup file
    file: PathBuf,
    /// File with the passphrase or key, or - for standard input [default: prompt]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
}

impl Verify {
    pub(super) async fn run(self, host: &Host) -> Result<(), Error> {
        let key = secret_input::backup_key(self.key_file.as_deref(), KeyUse::Decrypt)?;
        let file::Content { header, state, images: decryptor } = file::read(&self.file, &key)?;
        file::check_state(&self.file, &state)?;
        if let Some(decryptor) = decryptor {
            decryptor.verify().map_err(|error| file::unusable(&self.file, &error))?;
        }
        if let Some(own_id) = own_cluster_id(host).await
            && own_id != header.cluster_id
        {
            return Err(file::other_cluster(&self.file, &header.cluster_id, &own_id));
        }
        images::check_none_missing(&header)?;
        // An age such as "About a minute" stands in the middle of a sentence here.
        let created = human::ago(Timestamp::now(), Timestamp(header.created_at)).to_lowercase();
        let path = self.file.display();
        let origin = format!("created {created} by version {}", header.version);
        Ok(output::line(format!("{path}: valid, {origin}, {}", summary(&header)))?)
    }
}

/// The swarm of the local node. `None` if it is in no swarm, or if no local daemon answers for any
/// reason, because this command must also work on other machines.
async fn own_cluster_id(host: &Host) -> Option<String> {
    let daemon = host.connect().await.ok()?.daemon().ok()?;
    let status = daemon.get_status(GetStatusRequest {}).await.ok()?;
    Some(status.cluster_id).filter(|id| !id.is_empty())
}
