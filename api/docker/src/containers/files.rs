//! Calls about the files of a container: `docker cp` (`describe`, `read` and `write`, which are
//! `HEAD`, `GET` and `PUT /containers/{id}/archive`), `diff`, `export` and `commit`.

use std::future::ready;
use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures::{Stream, StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderValue, StatusCode};
use http_body_util::BodyExt as _;
use proto::containers::write_files_request::Part;
use proto::containers::{
    GetFileRequest, ListChangesRequest, ReadFilesRequest, WriteFilesOptions, WriteFilesRequest,
};
use proto::local::{CommitRequest, ExportRequest};
use serde_json::json;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use types::Timestamp;
use worker_api::containers::Commit;

use super::change::containers_if_here;
use super::lookup::Target;
use crate::request::Request;
use crate::response::{self, Answer, empty, null_if_empty, ok};
use crate::wire::container::NewContainer;
use crate::{Error, refused};

const PATH_STAT: &str = "x-docker-container-path-stat";
/// Time limit for each part of an archive that a client sends.
const PART_TIMEOUT: Duration = Duration::from_secs(30);
/// An archive with only tar's end marker, 1024 zeros. As in Docker, an empty body stands for it.
const EMPTY_ARCHIVE: [u8; 1024] = [0; 1024];

fn path_parameter(request: &Request) -> Result<String, Error> {
    match request.query.get("path") {
        "" => Err(Error::invalid("bad parameter: path cannot be empty")),
        path => Ok(path.to_owned()),
    }
}

pub(crate) async fn describe(request: Request) -> Answer {
    let path = path_parameter(&request)?;
    let stat = stat_header(&Target::of(&request).await?, path).await?;
    let mut response = empty(StatusCode::OK);
    response.headers_mut().insert(PATH_STAT, stat);
    Ok(response)
}

async fn stat_header(target: &Target, path: String) -> Result<HeaderValue, Error> {
    let reply = target.client().get_file(GetFileRequest { path }).await;
    let file = reply.map_err(|status| error_with_key(target, status))?;
    let modified_ns = u64::try_from(file.modified).unwrap_or(0); // Not before 1970.
    let stat = json!({
        "name": file.name,
        "size": file.size,
        "mode": go_mode(file.mode),
        "mtime": Timestamp(modified_ns).to_string(),
        "linkTarget": file.link_target,
    });
    Ok(HeaderValue::try_from(STANDARD.encode(stat.to_string())).expect("base64 is visible ASCII"))
}

/// Converts a node's error, and replaces the task ID in it with the key that the client has used.
fn error_with_key(target: &Target, status: Status) -> Error {
    let error = Error::from(status);
    Error::new(error.status, error.message.replace(target.id.as_str(), &target.key))
}

/// Converts `st_mode` to Go's `fs.FileMode`.
fn go_mode(mode: u32) -> u32 {
    let kind = match mode & 0o170_000 {
        0o040_000 => 1 << 31,           // directory
        0o120_000 => 1 << 27,           // symbolic link
        0o060_000 => 1 << 26,           // block device
        0o020_000 => 1 << 26 | 1 << 21, // character device
        0o010_000 => 1 << 25,           // named pipe
        0o140_000 => 1 << 24,           // socket
        _ => 0,
    };
    // Set-user-ID, set-group-ID and the sticky bit, each as (Linux's bit, Go's bit).
    let special_bits = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)];
    let set_bits = special_bits.into_iter().filter(|(linux_bit, _)| mode & linux_bit != 0);
    set_bits.fold(kind | (mode & 0o777), |result, (_, go_bit)| result | go_bit)
}

pub(crate) async fn read(request: Request) -> Answer {
    let path = path_parameter(&request)?;
    let target = Target::of(&request).await?;
    let stat = stat_header(&target, path.clone()).await?;
    let is_root = path.bytes().all(|byte| byte == b'/');
    // In an archive of `/`, Docker uses absolute paths. An empty name keeps the path's own one.
    let name = if is_root { "/".to_owned() } else { String::new() };
    let selection = ReadFilesRequest { path, name, ..ReadFilesRequest::default() };
    let parts = target.client().read_files(selection).await?;
    let mut response =
        archive_response("application/x-tar", parts.map_ok(|part| part.data)).await?;
    response.headers_mut().insert(PATH_STAT, stat);
    Ok(response)
}

/// Streams an archive. Waits for its first part, so that an early error gets an HTTP status.
async fn archive_response<E>(
    content_type: &'static str,
    mut parts: impl Stream<Item = Result<Vec<u8>, E>> + Send + Unpin + 'static,
) -> Answer
where
    E: std::error::Error + Send + Sync + 'static,
    Error: From<E>,
{
    let first = parts.try_next().await?;
    // Empty parts are dropped, because some clients take an empty chunk for the end.
    let parts = stream::iter(first.map(Ok)).chain(parts).try_filter(|part| ready(!part.is_empty()));
    Ok(response::stream(Some(content_type), parts.map_ok(Bytes::from).map_err(io::Error::other)))
}

pub(crate) async fn write(request: Request) -> Answer {
    let path = path_parameter(&request)?;
    let target = Target::of(&request).await?;
    // Contrary to its documentation, Docker keeps the archive's owners by default, and `copyUIDGID`
    // assigns the files to the container's user.
    let owner = if request.query.flag("copyUIDGID") {
        target.describe().await?.config.user
    } else {
        String::new()
    };
    let options = WriteFilesOptions {
        path,
        keep_owners: true,
        // This refuses to replace a directory with a file, and the reverse.
        keep_kinds: request.query.flag("noOverwriteDirNonDir"),
        owner,
    };
    let (sender, receiver) = mpsc::channel(1);
    let messages = stream::iter([Part::Options(options)])
        .chain(ReceiverStream::new(receiver))
        .map(|part| WriteFilesRequest { part: Some(part) });
    let mut body = request.body.into_data_stream();
    // Send errors are ignored: clients only read the response once the body has been drained.
    let receiving = async move {
        let mut is_empty = true;
        loop {
            let part = tokio::time::timeout(PART_TIMEOUT, body.try_next()).await;
            let late =
                |_| Error::new(StatusCode::REQUEST_TIMEOUT, "the archive did not arrive in time");
            let broken = |error| Error::invalid(format!("failed to read the body: {error}"));
            let Some(data) = part.map_err(late)?.map_err(broken)? else {
                if is_empty {
                    drop(sender.send(Part::Data(EMPTY_ARCHIVE.to_vec().into())).await);
                }
                return Ok(());
            };
            is_empty &= data.is_empty();
            drop(sender.send(Part::Data(data)).await);
        }
    };
    // The extra `Ok` keeps a failed write from canceling the draining.
    let writing = async { Ok::<_, Error>(target.client().write_files(messages).await) };
    let ((), written) = tokio::try_join!(receiving, writing)?;
    written.map_err(|status| error_with_key(&target, status))?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn changes(request: Request) -> Answer {
    let target = Target::of(&request).await?;
    let mut parts = target.client().list_changes(ListChangesRequest {}).await?;
    let mut changes = vec![];
    while let Some(part) = parts.message().await? {
        for change in part.changes {
            // The numbers of the kinds are those of Docker.
            changes.push(json!({"Path": change.path, "Kind": change.kind}));
        }
    }
    ok(&null_if_empty(changes))
}

pub(crate) async fn export(request: Request) -> Answer {
    let target = Target::of(&request).await?;
    let Ok(containers) = containers_if_here(&target).await else {
        // The container was not found on this machine, so the router looks for its node.
        let message = ExportRequest { key: target.id.to_string() };
        let parts = target.commit_export_client().export(message).await?;
        return archive_response("application/octet-stream", parts.map_ok(|part| part.data)).await;
    };
    let parts = containers.export(target.id.as_str()).await?;
    target.report_event("export", &[]).await;
    archive_response("application/octet-stream", parts).await
}

pub(crate) async fn commit(mut request: Request) -> Answer {
    let mut config: NewContainer =
        refused::reject_or_decode(request.object().await?, refused::COMMIT)?;
    let query = &request.query;
    let target = Target::find(&request, query.get("container").to_owned()).await?;
    let lines = query.all("changes").flat_map(str::lines);
    let change_lines = lines.filter(|line| !line.trim().is_empty()).map(str::to_owned);
    let commit = Commit {
        image: match (query.get("repo"), query.get("tag")) {
            ("", _) => String::new(), // The image gets no name.
            (repository, "") => repository.to_owned(),
            (repository, tag) => format!("{repository}:{tag}"),
        },
        author: query.get("author").to_owned(),
        message: query.get("comment").to_owned(),
        healthcheck: config.healthcheck.take(),
        changes: config.into_instructions().into_iter().chain(change_lines).collect(),
        pause: query.get("pause").is_empty() || query.flag("pause"), // The default is true.
    };
    let id = match containers_if_here(&target).await {
        Ok(containers) => containers.commit(target.id.as_str(), commit).await?.to_string(),
        Err(_) => commit_on_its_node(&target, commit).await?,
    };
    Ok(response::json(StatusCode::CREATED, &json!({"Id": id})))
}

/// Returns the ID of the image, which stays on the node of the task.
async fn commit_on_its_node(target: &Target, commit: Commit) -> Result<String, Error> {
    let request = CommitRequest {
        key: target.id.to_string(),
        healthcheck: commit.healthcheck.as_ref().map(Into::into),
        image: commit.image,
        author: commit.author,
        message: commit.message,
        changes: commit.changes,
        pause: commit.pause,
    };
    let response = target.commit_export_client().commit(request).await?;
    Ok(response.image_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_have_the_bits_of_go() {
        for (mode, expected) in [
            (0o100_644, 0o644),
            (0o041_777, 1 << 31 | 1 << 20 | 0o777),
            (0o104_755, 1 << 23 | 0o755),
            (0o120_777, 1 << 27 | 0o777),
            (0o020_666, 1 << 26 | 1 << 21 | 0o666),
        ] {
            assert_eq!(go_mode(mode), expected, "{mode:o}");
        }
    }
}
