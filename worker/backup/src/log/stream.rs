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

use super::{Error, SOCKET, output_of, spec_of, start_receiver};

/// The time for which the program may take no bytes, and in which it must end without its server.
const STALL_MAX: Duration = Duration::from_secs(10);
const REQUEST_BYTES: usize = 4096;

/// Receives the log into `dir`, and returns the reason why that has ended. Calls `on_bytes` whenever
/// the program has got some.
pub(crate) async fn receive(
    (tools, peers): (&Tools, &dyn PeerDialer),
    source: &LogSource,
    dir: &Path,
    on_bytes: impl Fn(),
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
    let relay = async {
        let (mut reader, mut writer) = listener.accept().await.ok()?.0.into_split();
        let send = async {
            let mut buffer = vec![0; REQUEST_BYTES];
            loop {
                let count = reader.read(&mut buffer).await.ok().filter(|count| *count > 0)?;
                let request =
                    RelayLogRequest { task: String::new(), chunk: buffer[..count].to_vec() };
                sender.send(request).await.ok()?;
            }
        };
        let receive = async {
            loop {
                let response = responses.message().await.ok()??;
                timeout(STALL_MAX, writer.write_all(&response.chunk)).await.ok()?.ok()?;
                on_bytes();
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
