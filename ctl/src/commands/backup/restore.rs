//! `swarmctl restore`: creates a swarm on this machine from a backup file or a repository.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use clap::Args;
use ctl_client::connection::connect::{Connection, Host};
use ctl_client::error::Error;
use ctl_client::flags::secret_input::{self, KeyUse};
use ctl_client::output;
use proto::backups::FetchSwarmRequest;
use proto::daemon::get_status_response::State;
use proto::daemon::restore_request::Part;
use proto::daemon::{
    BackupHeader, GetStatusRequest, RestoreOptions, RestoreRequest, RestoreResponse,
};
use types::backup::Repository;

use super::repository::RepositoryFlags;
use super::{file, images, summary};

/// Maximum number of bytes of the state in one message.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// Restore a swarm from a backup, with this machine as its only manager
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl restore --from s3:https://s3.example.com/acme --key-file backup.key --env-file s3.env
  swarmctl restore swarm.backup
  swarmctl restore --key-file /root/backup.key --advertise-addr 10.0.1.1 /backups/swarm.backup

Workers of the swarm reconnect on their own if this machine can reach them. Their containers then
follow the restored state: tasks that were created after the backup stop, and are replaced if their
service needs them. Stop the previous managers first if they still run. Restored images get
their tags when a task uses them.")]
pub(crate) struct Restore {
    /// Backup file
    #[arg(required_unless_present = "from", conflicts_with_all = ["from", "snapshot", "repository_flags"])]
    file: Option<PathBuf>,
    /// Repository of scheduled backups, as given to `backup setup`
    #[arg(long, value_name = "REPOSITORY")]
    from: Option<String>,
    /// ID of a snapshot in that repository [default: the newest]
    #[arg(long, value_name = "ID")]
    snapshot: Option<String>,
    #[command(flatten)]
    repository: RepositoryFlags,
    /// File with the passphrase or key, or - for standard input [default: prompt]
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Advertised address [default: the only address of this host]
    #[arg(long, value_name = "IP|INTERFACE[:PORT]")]
    advertise_addr: Option<String>,
    /// Address or interface for container traffic [default: the advertised address]
    #[arg(long, value_name = "IP|INTERFACE")]
    data_path_addr: Option<String>,
    /// Listen address for cluster traffic
    #[arg(long, value_name = "IP|INTERFACE[:PORT]", default_value = "0.0.0.0:2377")]
    listen_addr: String,
    /// Do not load the images of the backup
    #[arg(long)]
    no_images: bool,
    /// Only practice: the restored swarm reads the backups, but never writes or removes any
    #[arg(long)]
    drill: bool,
}

impl Restore {
    pub(crate) async fn run(self, host: &Host) -> Result<(), Error> {
        let connection = host.connect().await?;
        let daemon = connection.daemon()?;
        let status = daemon.get_status(GetStatusRequest {}).await?;
        if status.state() != State::Inactive {
            return Err(Error::Failed(format!(
                "this node is part of swarm {}: use a new machine, or `swarmctl leave --force` first",
                status.cluster_id
            )));
        }
        let key = secret_input::backup_key(self.key_file.as_deref(), KeyUse::Decrypt)?;
        let source =
            self.from.as_ref().map(|address| self.repository.read(address, &key)).transpose()?;
        // Images are loaded before the state, because restored tasks need them at once. If loading
        // fails, the node is still in no swarm, so the user can repeat the command.
        let file::Content { mut header, state, .. } = match &source {
            Some(repository) => Box::pin(self.fetch(&connection, repository)).await?,
            None => {
                Box::pin(self.read_file(&connection, &self.file.clone().unwrap_or_default(), &key))
                    .await?
            }
        };
        if self.no_images {
            // The summary below must not count images that were not loaded.
            header.images = None;
        }
        for image in header.images.iter().flat_map(|listed| &listed.missing) {
            output::note(format!("warning: the backup lacks image {image}"));
        }
        let options = RestoreOptions {
            listen_addr: self.listen_addr.clone(),
            advertise_addr: self.advertise_addr.clone().unwrap_or_default(),
            data_path_addr: self.data_path_addr.clone().unwrap_or_default(),
            size_bytes: header.size_bytes,
            source: source.as_ref().map(Into::into),
            is_drill: self.drill,
        };
        // The stream must own the state, so it cannot borrow it through `chunks`.
        let chunks = (0..state.len()).step_by(CHUNK_BYTES_MAX).map(move |start| {
            let end = state.len().min(start + CHUNK_BYTES_MAX);
            Part::Data(state[start..end].to_vec())
        });
        let parts = std::iter::once(Part::Options(options)).chain(chunks);
        let requests = parts.map(|part| RestoreRequest { part: Some(part) });
        let restored = daemon.restore(tokio_stream::iter(requests)).await?;
        self.report(&header, &restored)
    }

    fn report(&self, header: &BackupHeader, restored: &RestoreResponse) -> Result<(), Error> {
        output::text(format!(
            "Restored {}.\nCurrent node ({}) is its only manager, at {}.\n",
            summary(header),
            restored.node_id,
            restored.advertise_addr
        ))?;
        if header.nodes > 1 {
            output::text(
                "The other nodes are Down or Unknown until they connect. Tasks on Unknown nodes have \
                 the state from the backup.\n",
            )?;
        }
        output::line(
            "To add managers, run 'swarmctl node promote NODE', or 'swarmctl join-token manager' and \
             follow the instructions.",
        )?;
        if self.drill {
            output::line(
                "This is a drill, which makes no backups. Notifications and the heartbeat are off. To \
                 restore the data of services, run 'swarmctl service restore --lost'.",
            )?;
        } else if let Some(address) = &self.from {
            output::line(format!(
                "Backups continue in {address}. To restore the data of services, join more nodes if they \
                 need them, and run 'swarmctl service restore --lost'."
            ))?;
        }
        warn_of_volumes(&restored.local_volumes);
        Ok(())
    }

    /// Reads a backup file, and loads its images.
    async fn read_file(
        &self,
        connection: &Connection,
        path: &Path,
        key: &[u8],
    ) -> Result<file::Content, Error> {
        let mut content = file::read(path, key)?;
        match content.images.take().filter(|_| !self.no_images) {
            Some(decryptor) => images::load(connection, path, decryptor).await?,
            None => content.header.images = None,
        }
        Ok(content)
    }

    /// Lets the daemon fetch a backup from the repository, and load its images.
    async fn fetch(
        &self,
        connection: &Connection,
        repository: &Repository,
    ) -> Result<file::Content, Error> {
        repository.check().map_err(Error::Usage)?;
        let request = FetchSwarmRequest {
            repository: Some(repository.into()),
            snapshot: self.snapshot.clone().unwrap_or_default(),
            with_images: !self.no_images,
        };
        output::note(format!("fetching the swarm from {}", repository.address));
        let mut chunks = connection.backups().fetch_swarm(request).await?;
        let failed = |source| Error::File { path: std::env::temp_dir(), source };
        let mut encrypted = tempfile::NamedTempFile::new().map_err(failed)?;
        while let Some(response) = chunks.message().await? {
            encrypted.write_all(&response.chunk).map_err(failed)?;
            if let Some(rival) = response.rival {
                output::note(format!(
                    "warning: this backup may be from a drill, because an earlier swarm was still saving \
                     itself. For that one, run `swarmctl leave --force`, and restore with --snapshot {:.8}",
                    rival.id
                ));
            }
        }
        let content = file::read(encrypted.path(), repository.password.bytes())?;
        let saved_at = types::Timestamp(content.header.created_at);
        output::note(format!(
            "its backup was made {}",
            output::human::ago(types::Timestamp::now(), saved_at).to_lowercase()
        ));
        Ok(content)
    }
}

fn warn_of_volumes(names: &[String]) {
    if !names.is_empty() {
        output::note(format!(
            "warning: a task can start on an empty or outdated copy of a volume that was created, \
             moved or restored after the backup. Before clients write, compare `swarmctl volume \
             ls --all-nodes` with what you expect for: {}",
            names.join(", ")
        ));
    }
}
