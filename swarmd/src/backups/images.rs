//! The images of a backup: those that services, their earlier specs or builds use, and no registry has.
//! The leader lets nodes copy such images from each other, and this manager exports its copies.

use std::io::{self, BufWriter, Write};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use itertools::Itertools as _;
use manager::store::State;
use proto::daemon::BackupImages;
use proto::daemon::backup_response::Part;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;
use types::NodeId;
use types::image::Reference;
use types::image_copies::{Holders, NODE_COPIES_MAX, has_same_platform};
use worker_api::images::Images;

/// Time limit for copies that are on their way to this manager.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);
const COPY_CHECK_INTERVAL: Duration = Duration::from_millis(100);
const CHUNK_BYTES: usize = 256 << 10;
/// Maximum number of chunks that wait for the client.
const CHUNKS_MAX: usize = 16;

type Archive = BoxStream<'static, Result<Part, Status>>;

/// Returns a summary of the images that `state` needs, and their archive. Waits for images that are
/// still being copied to this manager, whose ID is `own_id`.
pub(crate) async fn export(
    images: &Images,
    state: &State,
    own_id: NodeId,
) -> Result<(BackupImages, Archive), Status> {
    let (summary, included) = select(images, state, own_id).await?;
    Ok((summary, archive(images, included)))
}

/// Like [`export`], but returns the names of the images instead of their archive.
pub(crate) async fn select(
    images: &Images,
    state: &State,
    own_id: NodeId,
) -> Result<(BackupImages, Vec<Reference>), Status> {
    let bases = state.base_images();
    let needed: Vec<&Reference> = state
        .images_without_registry()
        .chain(&bases)
        .unique_by(|name| name.digest().map(str::to_owned))
        .collect();
    let deadline = Instant::now() + COPY_TIMEOUT;
    let mut included = vec![];
    let mut missing = vec![];
    for (position, name) in needed.into_iter().enumerate() {
        // The leader assigns copies in this order, and at most `NODE_COPIES_MAX` to a node, so
        // waiting for a later image is useless.
        let gets_copy = position < NODE_COPIES_MAX;
        while gets_copy && images.find(name).is_none() && has_source(state, name, own_id) {
            if Instant::now() >= deadline {
                return Err(Status::unavailable(format!(
                    "image {name} has not been copied to this manager: try again, or look for the \
                     reason with `swarmctl doctor`"
                )));
            }
            tokio::time::sleep(COPY_CHECK_INTERVAL).await;
        }
        match images.find(name) {
            Some(_) => included.push(name.clone()),
            None if is_unused_and_lost(state, name) => {}
            None => missing.push(name.to_string()),
        }
    }
    let count = u32::try_from(included.len()).unwrap_or(u32::MAX);
    Ok((BackupImages { count, missing }, included))
}

/// Whether only earlier specs or builds use the image, and no node has it, not even one that is
/// down. It does not count as missing, or all backups would fail while those specs are kept.
fn is_unused_and_lost(state: &State, name: &Reference) -> bool {
    let mut in_use =
        state.services().filter_map(|service| service.spec.task.image_without_registry());
    let Holders(holders) = Holders::of(name, state.nodes().map(|node| &**node));
    holders.is_empty() && !in_use.any(|image| image.digest() == name.digest())
}

/// Whether another node that is connected can provide the image to this one.
fn has_source(state: &State, name: &Reference, own_id: NodeId) -> bool {
    let Some(own_node) = state.node(own_id) else { return false };
    let holders = Holders::of(name, state.nodes().map(|node| &**node));
    holders.available().any(|holder| holder.id != own_id && has_same_platform(holder, own_node))
}

/// Writes the images with digests and signatures, on a thread that ends with the stream.
fn archive(images: &Images, names: Vec<Reference>) -> Archive {
    let (sender, mut receiver) = mpsc::channel(CHUNKS_MAX);
    let writer = BufWriter::with_capacity(CHUNK_BYTES, ChunkWriter(sender));
    let saving = images.save_exact(names, writer);
    // The last part marks the archive as complete. Its value has no meaning.
    let end = async move {
        saving.await.map(|()| Part::ImageEnd(true)).map_err(api_grpc_machine::status::of)
    };
    let chunks = stream::poll_fn(move |context| receiver.poll_recv(context));
    let parts = chunks.map(|chunk| Ok(Part::ImageData(chunk)));
    parts.chain(stream::once(end)).boxed()
}

/// Sends the written bytes to a channel, and blocks while the channel is full.
struct ChunkWriter(mpsc::Sender<Vec<u8>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(CHUNK_BYTES);
        let sent = self.0.blocking_send(bytes[..length].to_vec());
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
