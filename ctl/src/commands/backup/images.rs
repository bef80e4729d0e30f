//! The images of a backup, on their way between the daemon and the file.

use std::path::Path;

use ctl_client::connection::connect::Connection;
use ctl_client::error::Error;
use ctl_client::output;
use proto::daemon::backup_response::Part;
use proto::daemon::{BackupHeader, BackupResponse, LoadRequest};
use proto::rpc::Streaming;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use types::image_copies::NODE_COPIES_MAX;

use super::file::{self, Images};

const QUEUED_CHUNKS_MAX: usize = 4;

/// Encrypts `plaintext`, which has the header and the state, and then the images in `parts`. The
/// file replaces `path` only when it is complete. Returns its size in bytes.
pub(super) async fn write(
    path: &Path,
    plaintext: &[u8],
    cluster_id: &str,
    backup_key: &[u8],
    mut parts: Streaming<BackupResponse>,
) -> Result<u64, Error> {
    let unusable = |error: seal::backup::Error| file::unusable(path, &error);
    let write_error = |source: std::io::Error| Error::File { path: path.to_owned(), source };
    let (encrypted_start, mut encryptor) =
        seal::backup::encrypt_before_images(plaintext, cluster_id, backup_key).map_err(unusable)?;
    let mut replacement = files::Replacement::new(path).map_err(write_error)?;
    replacement.append(&encrypted_start).map_err(write_error)?;
    loop {
        match parts.message().await?.and_then(|response| response.part) {
            Some(Part::ImageData(data)) => {
                let encrypted = encryptor.push(&data).map_err(unusable)?;
                replacement.append(&encrypted).map_err(write_error)?;
            }
            Some(Part::ImageEnd(_)) => break,
            Some(Part::Header(_) | Part::Data(_)) | None => return Err(file::incomplete()),
        }
    }
    let encrypted_end = encryptor.finish().map_err(unusable)?;
    replacement.append(&encrypted_end).map_err(write_error)?;
    replacement.finish().map_err(write_error)
}

/// Sends the images of a backup file to the daemon, which adds none unless all have arrived.
pub(super) async fn load(
    connection: &Connection,
    path: &Path,
    mut images: Images,
) -> Result<(), Error> {
    let (sender, receiver) = mpsc::channel(QUEUED_CHUNKS_MAX);
    let sending = async move {
        while let Some(chunk) = images.next_chunk().map_err(|error| file::unusable(path, &error))? {
            // The receiver only closes if the call has ended, and `loading` reports the reason.
            if sender.send(LoadRequest { chunk }).await.is_err() {
                break;
            }
        }
        Ok::<(), Error>(())
    };
    let client = connection.images()?;
    let loading = async { Ok::<_, Error>(client.load(ReceiverStream::new(receiver)).await?) };
    // If the file is damaged, `try_join!` drops `loading`, which cancels the call.
    let ((), loaded) = tokio::try_join!(sending, loading).map_err(|error| {
        Error::Failed(format!(
            "failed to restore the images: {error}; restore only the state with --no-images"
        ))
    })?;
    output::warnings(&loaded.warnings);
    Ok(())
}

/// Fails if a backup lacks images that it should contain.
pub(super) fn check_none_missing(header: &BackupHeader) -> Result<(), Error> {
    let missing = header.images.iter().flat_map(|images| &images.missing);
    let errors = missing.map(|image| {
        Error::Failed(format!(
            "the backup can be restored, but lacks image {image}: no running node with the platform of \
             the manager had it, or the manager already kept {NODE_COPIES_MAX} images"
        ))
    });
    Error::join(errors.collect())
}
