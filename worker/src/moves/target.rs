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

/// Time between two reports of the progress. The managers store each one.
const PROGRESS_PERIOD: Duration = Duration::from_secs(2);

impl VolumeMoves {
    /// Returns when the copy is verified and on disk. Dropping the future ends the transfer.
    pub(super) async fn receive(&self, order: &MoveOrder) -> Result<(), String> {
        // A later phase means that this node has restarted during the move, and lost the stream.
        if order.phase != MovePhase::Copying {
            return Err("the target has restarted".to_owned());
        }
        let id = order.id;
        self.note_idle_containers().await.map_err(|error| error.to_string())?;
        let incoming =
            self.volumes.begin_receive(id, &order.volumes).map_err(|error| chain(&error))?;
        let addr = order.addr.ok_or("the address of the source is unknown")?;
        let channel = self.peers.dial(order.from, addr).await.map_err(|error| {
            format!("failed to connect to the source at {addr}: {}", chain(&*error))
        })?;
        let client = VolumeTransferClient::new(channel);
        let response = client.read_volumes(ReadVolumesRequest { move_id: id }).await;
        let mut messages = response.map_err(|status| status.message().to_owned())?;

        // A thread writes the files, while `feeding` passes the chunks of the source to it.
        let (feed, input) = chunk_channel();
        let receiving = on_thread(move || incoming.receive(BufReader::new(input)));
        let volumes = self.volumes.clone();
        let feeding = async move {
            let mut copied_bytes = 0_u64;
            let mut report_at = Instant::now() + PROGRESS_PERIOD;
            while let Some(message) = messages.message().await.transpose() {
                let chunk = message.map(|message| message.chunk).map_err(|status| {
                    io::Error::other(format!("on the source: {}", status.message()))
                });
                copied_bytes += chunk.as_ref().map_or(0, Vec::len) as u64;
                if feed.send(chunk.map(Into::into)).await.is_err() {
                    break;
                }
                if report_at <= Instant::now() {
                    report_at = Instant::now() + PROGRESS_PERIOD;
                    volumes.report_move(id, |report| report.copied_bytes = copied_bytes);
                }
            }
            drop(feed);
            // The receiving thread sees the end of its input, and its result ends the `select!`.
            std::future::pending::<Infallible>().await
        };
        tokio::select! {
            received = receiving => received.map_err(|error| chain(&error)),
            never = feeding => match never {},
        }
    }
}
