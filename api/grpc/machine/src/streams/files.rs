//! Copies of files from and to containers, and the files that containers have changed.

use std::io::{self, Read, Write as _};

use background::blocking;
use proto::containers::write_files_request::Part;
use proto::containers::{
    Change, ChangeKind, GetFileRequest, GetFileResponse, ListChangesRequest, ListChangesResponse,
    ReadFilesRequest, ReadFilesResponse, WriteFilesRequest, WriteFilesResponse,
};
use proto::rpc::{Responses, Streaming};
use runtime::files::{FileError, FileRequest};
use runtime::{Error, FileTransfer};
use tonic::{Request, Status};
use worker_api::images::{ChunkReader, chunk_channel, decompress};

use super::{Streams, selected_key};
use crate::service::Reply;
use crate::status;

/// Size of the buffer between a client and the process that writes files, in bytes.
const BUFFER_BYTES: usize = 256 << 10;

pub(crate) async fn get_file(
    streams: &Streams,
    request: Request<GetFileRequest>,
) -> Reply<GetFileResponse> {
    let key = selected_key(&request)?;
    let path = request.into_inner().path;
    let files = streams.api.files(&key).await.map_err(status::of)?;
    let file = files
        .container()
        .describe_file(path.clone())
        .await
        .map_err(|error| file_status(&error, &key, &path))?;
    Ok(GetFileResponse {
        name: file.name,
        size: file.size,
        mode: file.mode,
        modified: file.modified_ns,
        link_target: file.link_target,
    })
}

pub(crate) async fn read_files(
    streams: &Streams,
    request: Request<ReadFilesRequest>,
) -> Reply<Responses<ReadFilesResponse>> {
    let key = selected_key(&request)?;
    let ReadFilesRequest { path, follow_link, name } = request.into_inner();
    let files = streams.api.files(&key).await.map_err(status::of)?;
    let file_request = FileRequest::Read { path: path.clone(), follow_link, name };
    Ok(streams.responder.respond(|responses| async move {
        let to_status = |error: Error| file_status(&error, &key, &path);
        let mut transfer = files.container().transfer_files(&file_request).map_err(to_status)?;
        while let Some(data) = transfer.next().await.map_err(to_status)? {
            // If the client has disconnected, the responder ends this task.
            drop(responses.send(Ok(ReadFilesResponse { data })).await);
        }
        Ok(None)
    }))
}

pub(crate) async fn write_files(
    streams: &Streams,
    request: Request<Streaming<WriteFilesRequest>>,
) -> Reply<WriteFilesResponse> {
    let key = selected_key(&request)?;
    let mut requests = request.into_inner();
    let first = requests.message().await?.and_then(|message| message.part);
    let Some(Part::Options(options)) = first else {
        return Err(Status::invalid_argument("the first message must contain the options"));
    };
    let files = streams.api.files(&key).await.map_err(status::of)?;
    let to_status = |error: Error| file_status(&error, &key, &options.path);
    let mut transfer = files
        .container()
        .transfer_files(&FileRequest::Write {
            path: options.path.clone(),
            keep_owners: options.keep_owners,
            keep_kinds: options.keep_kinds,
            owner: options.owner.clone(),
        })
        .map_err(to_status)?;
    let copied = forward_archive(&mut transfer, &mut requests).await;
    let finished = transfer.finish().await.map_err(to_status);
    match copied {
        // A broken pipe means that the writing process has ended. `finished` has its reason.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(Status::invalid_argument(format!("failed to copy files: {error}")))
        }
        _ => finished.map(|()| WriteFilesResponse {}),
    }
}

pub(crate) async fn list_changes(
    streams: &Streams,
    request: Request<ListChangesRequest>,
) -> Reply<Responses<ListChangesResponse>> {
    // `layers` opens the root file system without mounts, also of a stopped container.
    let container = streams.api.layers(&selected_key(&request)?).await.map_err(status::of)?;
    Ok(streams.responder.respond(|responses| async move {
        let mut transfer = container.transfer_files(&FileRequest::Changes).map_err(status::of)?;
        let mut unparsed = Vec::new();
        while let Some(data) = transfer.next().await.map_err(status::of)? {
            unparsed.extend(data);
            let changes = take_changes(&mut unparsed);
            // If the client has disconnected, the responder ends this task.
            drop(responses.send(Ok(ListChangesResponse { changes })).await);
        }
        Ok(None)
    }))
}

/// Passes the client's archive, which can be compressed, to the process that writes the files.
async fn forward_archive(
    transfer: &mut FileTransfer,
    requests: &mut Streaming<WriteFilesRequest>,
) -> io::Result<()> {
    let mut input = transfer.take_input()?;
    let (chunks, archive) = chunk_channel();
    let writing = blocking(move || write_decompressed(archive, &mut input));
    // On return, this future drops `chunks`, which ends the input of the writing thread.
    let receiving = async move {
        loop {
            let chunk = match requests.message().await {
                Ok(Some(WriteFilesRequest { part: Some(Part::Data(data)) })) => Ok(data),
                Ok(Some(_)) => continue,
                Ok(None) => return,
                Err(status) => Err(io::Error::other(status.to_string())),
            };
            // A closed channel means that the writing thread has ended. Its result is returned.
            if chunks.send(chunk).await.is_err() {
                return;
            }
        }
    };
    let (written, ()) = tokio::join!(writing, receiving);
    written
}

fn write_decompressed(archive: ChunkReader, input: &mut std::fs::File) -> io::Result<()> {
    let mut archive = decompress(archive)?;
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        match archive.read(&mut buffer)? {
            0 => return Ok(()),
            count => input.write_all(&buffer[..count])?,
        }
    }
}

/// Removes the complete entries from the output of [`FileRequest::Changes`], and parses them. Each
/// is `A` (added), `C` (changed) or `D` (deleted), then a path, then a NUL byte.
fn take_changes(output: &mut Vec<u8>) -> Vec<Change> {
    let last_nul = output.iter().rposition(|&byte| byte == 0);
    let complete: Vec<u8> = output.drain(..last_nul.map_or(0, |index| index + 1)).collect();
    let entries = complete.split(|&byte| byte == 0);
    let changes = entries.filter_map(|entry| {
        let (kind, path) = entry.split_first()?;
        let kind = match kind {
            b'A' => ChangeKind::Added,
            b'D' => ChangeKind::Deleted,
            _ => ChangeKind::Modified,
        };
        Some(Change { kind: kind.into(), path: String::from_utf8_lossy(path).into_owned() })
    });
    changes.collect()
}

/// Maps an error to a gRPC code, with Docker's text for a missing file.
fn file_status(error: &Error, key: &str, path: &str) -> Status {
    match error {
        Error::Files { source: FileError::NotFound, .. } => proto::Reason::NoFile.attach(
            Status::not_found(format!("Could not find the file {path} in container {key}")),
        ),
        Error::Files { source: FileError::Refused(reason), .. } => {
            Status::invalid_argument(format!("{path}: {reason}"))
        }
        error => status::of(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_entries_are_taken() {
        // The first path contains a line feed, and the last entry is incomplete.
        let mut output = b"A/a\nb\0D/c\0C/d".to_vec();
        let changes = take_changes(&mut output);
        let taken: Vec<_> =
            changes.into_iter().map(|change| (change.kind(), change.path)).collect();
        let expected = [(ChangeKind::Added, "/a\nb"), (ChangeKind::Deleted, "/c")];
        assert_eq!(taken, expected.map(|(kind, path)| (kind, path.to_owned())));
        assert_eq!(output, b"C/d");
    }
}
