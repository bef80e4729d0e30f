//! Connects `pg_receivewal` to its server, through the daemon of the database's node.

use std::path::Path;
use std::time::Duration;

use failure::chain;
use files::failed_to;
use futures::SinkExt as _;
use image_transfer::PeerDialer;
use proto::volumes::RelayLogRequest;
use proto::volumes::volume_transfer_client::VolumeTransferClient;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixListener;
use tokio::time::timeout;
use tools::Tools;
use types::backup::LogSource;
use types::{System, Timestamp};

use super::{Error, SOCKET, output_of, spec_of, start_receiver};

/// The time for which either side may be silent, and in which the program must end without its server.
const STALL_MAX: Duration = Duration::from_secs(10);
/// A commit has its time before the server flushes and sends it.
const DELAY_NANOS: u64 = 300_000_000;
const REQUEST_BYTES: usize = 4096;

/// Receives the log into `dir`, and returns the reason why that has ended. Calls `on_progress` with the
/// last time at which the database's node has been heard, whenever the program has shown since that it works.
pub(crate) async fn receive(
    (tools, peers): (&Tools, &dyn PeerDialer),
    source: &LogSource,
    dir: &Path,
    (system, on_progress): (&System, impl Fn(Timestamp)),
) -> Result<!, Error> {
    let spec = spec_of(tools, &source.database).await?;
    let channel = peers
        .dial(source.node, source.addr)
        .await
        .map_err(|error| Error::Unreachable(chain(&*error)))?;
    let (mut sender, requests) = futures::channel::mpsc::channel(1);
    drop(sender.try_send(RelayLogRequest { task: source.task.to_string(), chunk: vec![] })); // It has room.
    let opened = VolumeTransferClient::new(channel).relay_log(requests).await;
    let mut responses = opened.map_err(|status| Error::Ended(status.message().to_owned()))?;

    let guard = tools.guard().await?;
    let path = guard.files_dir().join(SOCKET);
    let bound =
        files::create_private_dir(guard.files_dir()).and_then(|()| UnixListener::bind(&path));
    let listener = bound.map_err(failed_to("create", &path))?;
    let (_guard, process) = start_receiver(tools, (spec, guard), &source.database, dir).await?;
    let heard_at = parking_lot::Mutex::new(Timestamp::default());
    let relay = async {
        let (mut reader, mut writer) = listener.accept().await.ok()?.0.into_split();
        let send = async {
            let mut buffer = vec![0; REQUEST_BYTES];
            loop {
                let read = timeout(STALL_MAX, reader.read(&mut buffer)).await.ok()?;
                let count = read.ok().filter(|count| *count > 0)?;
                on_progress(*heard_at.lock());
                let request =
                    RelayLogRequest { task: String::new(), chunk: buffer[..count].to_vec() };
                sender.send(request).await.ok()?;
            }
        };
        let receive = async {
            loop {
                let response = timeout(STALL_MAX, responses.message()).await.ok()?.ok()??;
                writer.write_all(&response.chunk).await.ok()?;
                *heard_at.lock() = Timestamp(system.now().0.saturating_sub(DELAY_NANOS));
            }
        };
        let ended: Option<!> = tokio::select! { ended = send => ended, ended = receive => ended };
        ended
    };
    // Without its connection, the program writes what it has got, says why it has failed, and ends.
    let stalled = async {
        relay.await;
        tokio::time::sleep(STALL_MAX).await;
    };
    tokio::select! {
        output = output_of(process) => Err(output.err().unwrap_or(Error::Ended("the database has stopped".to_owned()))),
        () = stalled => Err(Error::Ended("pg_receivewal does not respond".to_owned())),
    }
}
