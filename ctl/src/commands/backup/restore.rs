//! `swarmctl restore`: creates a swarm on this machine from a backup file.

use std::path::PathBuf;

use clap::Args;
use proto::daemon::get_status_response::State;
use proto::daemon::restore_request::Part;
use proto::daemon::{GetStatusRequest, RestoreOptions, RestoreRequest};

use super::{file, images, summary};
use crate::connection::connect::Host;
use crate::error::Error;
use crate::flags::secret_input::{self, KeyUse};
use crate::output;

/// Maximum number of bytes of the state in one message.
const CHUNK_BYTES_MAX: usize = 1 << 20;

/// Restore a swarm from a backup, with this machine as its only manager
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  swarmctl restore swarm.backup
  swarmctl restore --key-file /root/backup.key --advertise-addr 10.0.1.1 /backups/swarm.backup

Workers of the swarm reconnect on their own if this machine can reach them. Their containers then
follow the restored state: tasks that were created after the backup stop, and are replaced if their
service needs them. Stop the previous managers first if they still run. Restored images get
their tags when a task uses them.")]
pub(crate) struct Restore {
    /// Backup file
    file: PathBuf,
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
        let file::Content { mut header, state, images: decryptor } = file::read(&self.file, &key)?;
        // Images are loaded before the state, because restored tasks need them at once. If loading
        // fails, the node is still in no swarm, so the user can repeat the command.
        if !self.no_images
            && let Some(decryptor) = decryptor
        {
            Box::pin(images::load(&connection, &self.file, decryptor)).await?;
            for image in header.images.iter().flat_map(|listed| &listed.missing) {
                output::note(format!("warning: the backup lacks image {image}"));
            }
        } else {
            // The summary below must not count images that were not loaded.
            header.images = None;
        }
        let options = RestoreOptions {
            listen_addr: self.listen_addr,
            advertise_addr: self.advertise_addr.unwrap_or_default(),
            data_path_addr: self.data_path_addr.unwrap_or_default(),
            size_bytes: header.size_bytes,
        };
        // The stream must own the state, so it cannot borrow it through `chunks`.
        let chunks = (0..state.len()).step_by(CHUNK_BYTES_MAX).map(move |start| {
            let end = state.len().min(start + CHUNK_BYTES_MAX);
            Part::Data(state[start..end].to_vec())
        });
        let parts = std::iter::once(Part::Options(options)).chain(chunks);
        let requests = parts.map(|part| RestoreRequest { part: Some(part) });
        let restored = daemon.restore(tokio_stream::iter(requests)).await?;
        output::text(format!(
            "Restored {}.\nCurrent node ({}) is its only manager, at {}.\n",
            summary(&header),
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
        Ok(())
    }
}
