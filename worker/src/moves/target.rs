//! The target node of a volume move: reads the volumes from the source node, or from a trash.

use std::convert::Infallible;
use std::io::{self, BufRead, BufReader};
use std::time::Duration;

use background::{blocking, on_thread};
use failure::chain;
use image_transfer::chunk_channel;
use proto::volumes::ReadVolumesRequest;
use proto::volumes::volume_transfer_client::VolumeTransferClient;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use types::NodeId;
use types::volume_move::{MoveOrder, MovePhase};

use super::VolumeMoves;

/// Time between two reports of the progress, which must be rare: the managers store each one.
pub(super) const PROGRESS_PERIOD: Duration = Duration::from_secs(2);

impl VolumeMoves {
    /// Copies the volumes until they are verified and on disk. Dropping the future cancels that.
    pub(super) async fn receive(&self, order: &MoveOrder) -> Result<(), String> {
        let id = order.id;
        let volumes = self.volumes.clone();
        if blocking(move || volumes.has_staged_return(id)).await {
            return Ok(());
        }
        // A transfer starts in `Copying`, so a later phase means that a restart has lost it.
        if order.phase != MovePhase::Copying {
            return Err("the target has restarted".to_owned());
        }
        self.note_stopped_volume_users().await.map_err(|error| error.to_string())?;
        let Some(restore) = &order.restore else {
            let incoming =
                self.volumes.begin_receive(id, &order.volumes).map_err(|error| chain(&error))?;
            return self.read_from(order.from, order, |input| incoming.receive(input)).await;
        };
        let Some((node, part)) = restore.trash_node().zip(restore.stack_return.clone()) else {
            return Box::pin(self.restore(order, restore)).await;
        };
        let volumes = self.volumes.clone();
        let stop = CancellationToken::new();
        let _stopping = stop.clone().drop_guard();
        let stage =
            move |peer: Option<&mut dyn BufRead>| volumes.stage_return(id, &part, peer, &stop);
        if node == self.node {
            return on_thread(move || stage(None)).await.map_err(|error| chain(&error));
        }
        self.read_from(node, order, move |input| stage(Some(input))).await
    }

    /// Lets `read` take the stream of the node that sends the files, on a thread.
    async fn read_from(
        &self,
        sender: NodeId,
        order: &MoveOrder,
        read: impl FnOnce(&mut dyn BufRead) -> Result<(), volume::Error> + Send + 'static,
    ) -> Result<(), String> {
        let id = order.id;
        let addr = order.addr.ok_or("the address of the source is unknown")?;
        let channel = self.peers.dial(sender, addr).await.map_err(|error| {
            format!("failed to connect to the source at {addr}: {}", chain(&*error))
        })?;
        let client = VolumeTransferClient::new(channel);
        let call = client.read_volumes(ReadVolumesRequest { move_id: id });
        let mut stream = call.await.map_err(|status| status.message().to_owned())?;

        // A thread writes the files, while `feeding` passes the chunks of the source to it.
        let (chunk_sender, chunk_reader) = chunk_channel();
        let receiving = on_thread(move || read(&mut BufReader::new(chunk_reader)));
        let volumes = self.volumes.clone();
        let feeding = async move {
            let mut copied_bytes = 0_u64;
            let mut report_at = Instant::now() + PROGRESS_PERIOD;
            while let Some(received) = stream.message().await.transpose() {
                let chunk = received.map(|message| message.chunk).map_err(|status| {
                    io::Error::other(format!("on the source: {}", status.message()))
                });
                copied_bytes += chunk.as_ref().map_or(0, Vec::len) as u64;
                if chunk_sender.send(chunk.map(Into::into)).await.is_err() {
                    break;
                }
                if report_at <= Instant::now() {
                    report_at = Instant::now() + PROGRESS_PERIOD;
                    volumes.report_move(id, |report| report.copied_bytes = copied_bytes);
                }
            }
            drop(chunk_sender);
            // The receiving thread sees the end of its input, and its result ends the `select!`.
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            received = receiving => received.map_err(|error| chain(&error)),
            never = feeding => match never {},
        }
    }
}
