//! Sends the volumes of a move to its target node, if the managers have ordered that move.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::time::Duration;

use failure::chain;
use proto::rpc::{Responses, Streaming, streamed};
use proto::volumes::volume_transfer_server::VolumeTransfer;
use proto::volumes::{ReadVolumesRequest, ReadVolumesResponse, RelayLogRequest, RelayLogResponse};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};
use types::NodeId;
use types::deployment::ReturnOrder;
use types::volume_move::{MoveOrder, MovePhase};
use volume::Outgoing;

use super::VolumeMoves;

/// How long a request waits for the order of its move, which may reach the target before this node.
const ORDER_WAIT_MAX: Duration = Duration::from_secs(15);
/// How long it waits for volumes that a backup uses.
const BACKUP_WAIT_MAX: Duration = Duration::from_mins(10);

/// Size of a chunk. gRPC's buffers grow to twice the size of a message, and must stay below 256
/// KiB, because the allocator maps fresh pages for each larger buffer.
const CHUNK_BYTES: usize = 120 << 10;
/// Maximum number of chunks that wait for the target.
const CHUNKS_MAX: usize = 8;

type ChunkResult = Result<ReadVolumesResponse, Status>;

/// The server must add the [`NodeId`] of the caller to the extensions of each request.
#[boxed::future]
impl VolumeTransfer for VolumeMoves {
    async fn relay_log(
        &self,
        request: Request<Streaming<RelayLogRequest>>,
    ) -> Result<Response<Responses<RelayLogResponse>>, Status> {
        self.relay(request.extensions().get::<NodeId>().copied(), request.into_inner()).await
    }

    async fn read_volumes(
        &self,
        request: Request<ReadVolumesRequest>,
    ) -> Result<Response<Responses<ReadVolumesResponse>>, Status> {
        let caller = request.extensions().get::<NodeId>().copied();
        let id = request.get_ref().move_id;
        let arrival = self.until(id, |order| order.is_some());
        let order = match tokio::time::timeout(ORDER_WAIT_MAX, arrival).await {
            Ok(Some(order)) if may_read(&order, self.node, caller) => order,
            _ => return Err(Status::permission_denied("the source has no order for this move")),
        };
        let files = match order.restore.and_then(|restore| restore.stack_return) {
            Some(part) => Files::Entries(part),
            None => Files::Volumes(self.begin_send(id, &order.volumes).await?),
        };
        let (chunks, receiver) = mpsc::channel(CHUNKS_MAX);
        let target =
            TargetStream { moves: self.clone(), move_id: id, chunks, runtime: Handle::current() };
        // The thread ends with the stream or the move. After a panic, the target notices that the
        // stream is incomplete.
        let send_volumes = move || {
            let writer = ChunkWriter { target: &target, chunk: Vec::new() };
            let sent = match files {
                Files::Volumes(outgoing) => outgoing.send(writer, || target.phase()),
                Files::Entries(part) => target.moves.volumes.send_entries(&part, writer),
            };
            if let Err(error) = sent {
                // The target may have disconnected.
                drop(target.send(Err(Status::aborted(chain(&error)))));
            }
        };
        let builder = std::thread::Builder::new().name("volume move".to_owned());
        builder
            .spawn(send_volumes)
            .map_err(|error| Status::resource_exhausted(error.to_string()))?;
        Ok(streamed(ReceiverStream::new(receiver)))
    }
}

impl VolumeMoves {
    async fn begin_send(&self, id: u64, names: &BTreeSet<String>) -> Result<Outgoing, Status> {
        self.note_stopped_volume_users()
            .await
            .map_err(|error| Status::unavailable(error.to_string()))?;
        let waiting_since = Instant::now();
        loop {
            match self.volumes.begin_send(id, names) {
                // A scheduled backup reserves the volumes while it copies them.
                Err(error)
                    if error.is_temporary()
                        && self.has_backups()
                        && waiting_since.elapsed() < BACKUP_WAIT_MAX =>
                {
                    tokio::time::sleep(super::BUSY_PAUSE).await;
                }
                begun => return begun.map_err(|error| Status::failed_precondition(chain(&error))),
            }
        }
    }
}

enum Files {
    Volumes(Outgoing),
    /// The copies in the trash of this node, whose volumes have moved since.
    Entries(ReturnOrder),
}

fn may_read(order: &MoveOrder, node: NodeId, caller: Option<NodeId>) -> bool {
    order.sender() == Some(node) && Some(order.to) == caller && order.phase == MovePhase::Copying
}

/// The stream to the target, for a thread that may block.
struct TargetStream {
    moves: VolumeMoves,
    move_id: u64,
    chunks: mpsc::Sender<ChunkResult>,
    runtime: Handle,
}

impl TargetStream {
    /// The phase of the move; `None` if its order is gone or the target has disconnected.
    fn phase(&self) -> Option<MovePhase> {
        let order = self.moves.order(self.move_id)?;
        if self.chunks.is_closed() { None } else { Some(order.phase) }
    }

    /// Waits for the target only until the managers switch or cancel the move, so that a target
    /// that hangs cannot keep the volumes locked.
    fn send(&self, chunk: ChunkResult) -> io::Result<()> {
        let is_sent = self.runtime.block_on(async {
            tokio::select! {
                biased;
                sent = self.chunks.send(chunk) => sent.is_ok(),
                _ = self.moves.decision(self.move_id) => false,
            }
        });
        if is_sent { Ok(()) } else { Err(io::ErrorKind::BrokenPipe.into()) }
    }
}

/// Collects small writes in chunks.
struct ChunkWriter<'a> {
    target: &'a TargetStream,
    chunk: Vec<u8>,
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.chunk.len() == CHUNK_BYTES {
            self.flush()?;
        }
        let room = CHUNK_BYTES - self.chunk.len();
        let length = bytes.len().min(room);
        self.chunk.reserve_exact(room);
        self.chunk.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = std::mem::take(&mut self.chunk);
        self.target.send(Ok(ReadVolumesResponse { chunk }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_target_of_a_move_reads_its_volumes() {
        let [source, target, other] = [1, 2, 3].map(NodeId::from_number);
        for (node, caller, phase, expected) in [
            (source, Some(target), MovePhase::Copying, true),
            (source, Some(other), MovePhase::Copying, false),
            (source, None, MovePhase::Copying, false),
            (target, Some(target), MovePhase::Copying, false),
            (source, Some(target), MovePhase::Canceled, false),
            (source, Some(target), MovePhase::Switched, false),
        ] {
            let order = MoveOrder {
                database: None,
                awaits_log: false,
                id: 1,
                volumes: ["db".to_owned()].into(),
                from: source,
                to: target,
                phase,
                addr: None,
                restore: None,
                repository: None,
            };
            assert_eq!(may_read(&order, node, caller), expected, "{node} {caller:?} {phase:?}");
        }
    }
}
