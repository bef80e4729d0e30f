//! The target node of a volume move: reads the volumes from the source node.

use std::convert::Infallible;
use std::io::{self, BufReader};
use std::time::Duration;

use background::on_thread;
use failure::chain;
use image_transfer::chunk_channel;
use proto::volumes::ReadVolumesRequest;
use proto::volumes::volume_transfer_client::VolumeTransferClient;
use tokio::time::Instant;
use types::volume_move::{MoveOrder, MovePhase};

use super::VolumeMoves;

/// Time between two reports of the progress, which must be rare: the managers store each one.
pub(super) const PROGRESS_PERIOD: Duration = Duration::from_secs(2);

impl VolumeMoves {
    /// Copies the volumes until they are verified and on disk. Dropping the future cancels that.
    pub(super) async fn receive(&self, order: &MoveOrder) -> Result<(), String> {
        // A transfer starts in `Copying`, so a later phase means that a restart has lost it.
        if order.phase != MovePhase::Copying {
            return Err("the target has restarted".to_owned());
        }
        let id = order.id;
        self.note_stopped_volume_users().await.map_err(|error| error.to_string())?;
        if let Some(restore) = &order.restore {
            return Box::pin(self.restore(order, restore)).await;
        }
        let incoming =
            self.volumes.begin_receive(id, &order.volumes).map_err(|error| chain(&error))?;
        let addr = order.addr.ok_or("the address of the source is unknown")?;
        let channel = self.peers.dial(order.from, addr).await.map_err(|error| {
            format!("failed to connect to the source at {addr}: {}", chain(&*error))
        })?;
        let client = VolumeTransferClient::new(channel);
        let call = client.read_volumes(ReadVolumesRequest { move_id: id });
        let mut stream = call.await.map_err(|status| status.message().to_owned())?;

        // A thread writes the files, while `feeding` passes the chunks of the source to it.
        let (chunk_sender, chunk_reader) = chunk_channel();
        let receiving = on_thread(move || incoming.receive(BufReader::new(chunk_reader)));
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
