//! `swarmctl backup setup`: selects the destination of scheduled backups.

use std::path::{Path, PathBuf};

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::connection::context::write_new;
use ctl_client::connection::level::RAISED_NOTE;
use ctl_client::error::Error;
use ctl_client::flags::secret_input::{self, KeyUse};
use ctl_client::output;
use proto::backups::SetupRequest;
use proto::control::GetClusterRequest;
use types::SecretBytes;
use types::id::{OsRandom, RandomSource as _};
use zeroize::Zeroizing;

use super::repository::RepositoryFlags;

/// Select the place where nodes save their volumes, and the swarm saves itself
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl backup setup s3:https://s3.example.com/acme --key-file backup.key --env-file s3.env
  swarmctl backup setup sftp:me@nas.example.com:/backups --key-file backup.key \\
      --ssh-key id_ed25519 --known-hosts known_hosts
  swarmctl backup setup /mnt/backups --key-file backup.key

The command saves the swarm there and restores it again, before it stores anything. Repeat it with
the same key to change the credentials. All that services write is then saved every hour, unless
the flag --backup of `service create` or `service update` says otherwise.")]
pub(super) struct Setup {
    /// s3:URL/BUCKET, rest:URL, sftp:USER@HOST:/PATH, or a directory that all nodes mount
    #[arg(value_name = "REPOSITORY", required_unless_present = "remove")]
    address: Option<String>,
    /// File with the key that encrypts all backups; a missing file is created
    #[arg(long, value_name = "FILE", required_unless_present = "remove")]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    repository: RepositoryFlags,
    /// URL that the leader requests every 5 minutes while no backup is late or damaged
    #[arg(long, value_name = "URL")]
    ping: Option<String>,
    /// Do not download each backup once a month to test it
    #[arg(long)]
    no_restore_tests: bool,
    /// End all backups, and forget the key and the credentials; the repository stays
    #[arg(long, conflicts_with_all = ["address", "key_file", "ping", "no_restore_tests", "repository_flags"])]
    remove: bool,
}

impl Setup {
    pub(super) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        connection.daemon()?; // Fails for a remote client.
        let (Some(address), Some(key_file)) = (&self.address, &self.key_file) else {
            connection.backups().setup(SetupRequest::default()).await?;
            return Ok(output::line(
                "The swarm makes no further backups. The existing ones stay.",
            )?);
        };
        let is_new = key_file != Path::new("-") && !key_file.exists();
        let key = if is_new {
            random_key()
        } else {
            secret_input::backup_key(Some(key_file), KeyUse::Encrypt)?
        };
        let mut repository = self.repository.read(address, &key)?;
        repository.ping_url = SecretBytes::new(self.ping.unwrap_or_default().into());
        repository.check().map_err(Error::Usage)?;
        // The key must be on the disk before anything is encrypted with it.
        if is_new {
            let line = Zeroizing::new([&key[..], b"\n"].concat());
            write_new(key_file, &line).map_err(Error::at(key_file))?;
            output::note(format!("created the key {}", key_file.display()));
        }
        output::note("saving the swarm and restoring it again, to test the repository");
        let request = SetupRequest {
            repository: Some((&repository).into()),
            skips_tests: self.no_restore_tests,
        };
        let level_before = level(&connection).await?;
        let image = connection.backups().setup(request).await?.image;
        if level(&connection).await? > level_before {
            output::note(RAISED_NOTE);
        }
        if !image.contains('@') {
            output::note(format!(
                "warning: {image} is from no registry, so each node needs its own copy"
            ));
        }
        output::text(format!(
            "The swarm saves itself in {address} every hour.\n\
             Keep the address, its credentials and the file {} outside of the swarm: without the key, nothing can be restored.\n",
            key_file.display()
        ))?;
        if super::ls::list(&connection).await?.saves_all {
            output::line("All that services write is saved every hour too.")?;
            ctl_client::unnamed_data::print(&connection).await?;
        }
        Ok(())
    }
}

async fn level(connection: &Connection) -> Result<u32, Error> {
    let response = connection.control().get_cluster(GetClusterRequest {}).await?;
    Ok(response.cluster.map_or(0, |view| view.level))
}

/// 256 bits as hexadecimal digits.
fn random_key() -> Zeroizing<Vec<u8>> {
    let [first, second] = [OsRandom.bytes(), OsRandom.bytes()].map(u128::from_le_bytes);
    Zeroizing::new(format!("{first:032x}{second:032x}").into_bytes())
}
