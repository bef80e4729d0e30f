//! `swarmctl backup`: writes the state of the swarm to encrypted files. Its subcommands manage the
//! scheduled backups.

mod file;
mod images;
pub(crate) mod ls;
pub(crate) mod paths;
mod repository;
pub(crate) mod restore;
mod run;
mod setup;
mod test_restore;
mod verify;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use ctl_client::connection::connect::Host;
use ctl_client::error::Error;
use ctl_client::flags::secret_input::{self, KeyUse};
use ctl_client::output;
use ctl_client::output::human;
use proto::daemon::{BackupHeader, BackupRequest, BackupResponse, backup_response::Part};
use proto::rpc::Streaming;
use types::Timestamp;
use types::duration;
use zeroize::Zeroizing;

/// The file names of repeated backups only differ by their time in seconds.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// Delay before a failed backup is repeated, unless the next one is due earlier.
const RETRY_PAUSE: Duration = Duration::from_secs(60);

/// Manage backups, or write the swarm's state to an encrypted file
#[derive(Args, Debug)]
#[command(
    args_conflicts_with_subcommands = true,
    subcommand_negates_reqs = true,
    after_help = "Examples:
  swarmctl backup setup s3:https://s3.example.com/acme --key-file backup.key --env-file s3.env
  swarmctl backup ls
  swarmctl backup swarm.backup                                 Prompt for a passphrase
  swarmctl backup --key-file /root/backup.key --images /backups/swarm.backup
  swarmctl backup --key-file /root/backup.key --every 24h --keep 7 /backups/swarm.backup
  swarmctl backup verify swarm.backup

A file contains all services, networks, secrets, configs, nodes, join tokens and keys, but no data
of containers: `service update --backup` saves volumes. The passphrase cannot be an option, because
other processes can read command-line arguments. For a file named ls, run or setup, write ./ls."
)]
pub(crate) struct Backup {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    create: Create,
}

#[derive(Debug, Subcommand)]
enum Command {
    Setup(Box<setup::Setup>),
    Ls(ls::Ls),
    Run(run::Run),
    TestRestore(test_restore::TestRestore),
    Verify(verify::Verify),
}

#[derive(Args, Debug)]
struct Create {
    /// Backup file; with --every or --keep, the time is added to its name
    #[arg(required = true)]
    file: Option<PathBuf>,
    /// File with the passphrase or key, or - for standard input [default: prompt]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Repeat the backup at this interval until interrupted
    #[arg(long, value_name = "DURATION", value_parser = duration::parse, requires = "key_file")]
    every: Option<Duration>,
    /// Number of backups to keep; older ones are deleted [default: all]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Include the images of services and rollbacks that no registry has
    #[arg(long)]
    images: bool,
}

impl Backup {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        match self.command {
            Some(Command::Setup(command)) => Box::pin(command.run(host)).await,
            Some(Command::Ls(command)) => command.run(host).await,
            Some(Command::Run(command)) => command.run(host).await,
            Some(Command::TestRestore(command)) => command.run(host).await,
            Some(Command::Verify(command)) => command.run(host).await,
            None => self.create.run(host).await,
        }
    }
}

impl Create {
    async fn run(self, host: &Host) -> Result<(), Error> {
        let base = self.file.clone().expect("clap requires a file if there is no subcommand");
        if self.every.is_some_and(|every| every < INTERVAL_MIN) {
            let problem = format!("--every must be at least {INTERVAL_MIN:?}");
            return Err(Error::Usage(problem));
        }
        let key = secret_input::backup_key(self.key_file.as_deref(), KeyUse::Encrypt)?;
        let Some(every) = self.every else {
            let header = self.write(host, &base, &key).await?;
            return images::check_none_missing(&header);
        };
        loop {
            let pause = match self.write(host, &base, &key).await {
                Ok(header) => {
                    // A backup that lacks images is not repeated early: the repetitions would
                    // replace older backups, which can still have these images.
                    if let Err(error) = images::check_none_missing(&header) {
                        error.print();
                    }
                    every
                }
                Err(error) => {
                    error.print();
                    every.min(RETRY_PAUSE)
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Writes one backup and deletes old ones. Returns its header.
    async fn write(
        &self,
        host: &Host,
        base: &Path,
        key: &Zeroizing<Vec<u8>>,
    ) -> Result<BackupHeader, Error> {
        let is_series = self.every.is_some() || self.keep.is_some();
        let path =
            if is_series { file::with_time(base, Timestamp::now()) } else { base.to_owned() };
        let (header, state, image_parts) = download(host, self.images).await?;
        file::check_replaceable(&path, &header.cluster_id)?;
        let plaintext = file::encode(&header, &state);
        // `plaintext` has a copy, so the memory of the state is freed before the encryption.
        drop(state);
        let size_bytes = if self.images {
            Box::pin(images::write(&path, &plaintext, &header.cluster_id, key, image_parts)).await?
        } else {
            let encrypted = seal::backup::encrypt(&plaintext, &header.cluster_id, key)
                .map_err(|error| file::unusable(&path, &error))?;
            files::replace(&path, &encrypted)
                .map_err(|source| Error::File { path: path.clone(), source })?;
            encrypted.len() as u64
        };
        let size = human::size(size_bytes);
        output::line(format!("{}: {size}, {}", path.display(), summary(&header)))?;
        if let Some(keep) = self.keep {
            file::delete_old(base, &path, &header.cluster_id, keep)?;
        }
        Ok(header)
    }
}

/// Requests a backup. Returns its header, the state, and the rest of the stream with the images.
async fn download(
    host: &Host,
    with_images: bool,
) -> Result<(BackupHeader, Zeroizing<Vec<u8>>, Streaming<BackupResponse>), Error> {
    let daemon = host.connect().await?.daemon()?;
    let mut parts = daemon.backup(BackupRequest { with_images }).await?;
    let first = parts.message().await?.and_then(|response| response.part);
    let Some(Part::Header(header)) = first else { return Err(file::incomplete()) };
    let mut state = Zeroizing::new(Vec::new());
    while (state.len() as u64) < header.size_bytes
        && let Some(Part::Data(data)) = parts.message().await?.and_then(|response| response.part)
    {
        state.extend_from_slice(&data);
    }
    if state.len() as u64 != header.size_bytes {
        return Err(file::incomplete());
    }
    Ok((header, state, parts))
}

/// Counts the objects of a backup in one line.
fn summary(header: &BackupHeader) -> String {
    let mut counts = vec![human::count(header.services, "service")];
    counts.extend(header.images.as_ref().map(|images| human::count(images.count, "image")));
    counts.push(human::count(header.networks, "network"));
    counts.push(human::count(header.secrets, "secret"));
    counts.push(human::count(header.configs, "config"));
    let nodes = human::count(header.nodes, "node");
    format!("swarm {} with {} and {nodes}", header.cluster_id, counts.join(", "))
}
