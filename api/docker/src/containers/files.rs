//! Calls about the files of a container: `docker cp`, `diff`, `export` and `commit`.

use std::future::ready;
use std::io;
use std::sync::Arc;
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
use crate::response::{self, Answer, empty, json as json_response, ok};
use crate::wire::container::NewContainer;
use crate::{Error, refused};

/// The header that describes a path.
const PATH_STAT: &str = "x-docker-container-path-stat";
/// Time limit for each part of an archive that a client sends.
const PART_TIMEOUT: Duration = Duration::from_secs(30);
/// An archive without entries. As in Docker, an empty body stands for it.
const EMPTY_ARCHIVE: [u8; 1024] = [0; 1024];

fn path(request: &Request) -> Result<String, Error> {
    match request.query.get("path") {
        "" => Err(Error::invalid("bad parameter: path cannot be empty")),
        path => Ok(path.to_owned()),
    }
}

pub(crate) async fn describe(mut request: Request) -> Answer {
    let path = path(&request)?;
    let stat = stat(&Target::of(&mut request).await?, path).await?;
    let mut response = empty(StatusCode::OK);
    response.headers_mut().insert(PATH_STAT, stat);
    Ok(response)
}

async fn stat(target: &Target, path: String) -> Result<HeaderValue, Error> {
    let request = GetFileRequest { path };
    let file =
        target.client().get_file(request).await.map_err(|status| error_with_key(target, status))?;
    let stat = json!({
        "name": file.name,
        "size": file.size,
        "mode": go_mode(file.mode),
        "mtime": Timestamp(u64::try_from(file.modified).unwrap_or_default()).to_string(),
        "linkTarget": file.link_target,
    });
    Ok(HeaderValue::try_from(STANDARD.encode(stat.to_string())).expect("base64 is visible ASCII"))
}

/// Converts a node's error, and replaces the task ID in it with the client's name for it.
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
    let special = [(0o4000, 1 << 23), (0o2000, 1 << 22), (0o1000, 1 << 20)]
        .into_iter()
        .filter(|(bit, _)| mode & bit != 0);
    special.fold(kind | mode & 0o777, |all, (_, bit)| all | bit)
}

pub(crate) async fn read(mut request: Request) -> Answer {
    let path = path(&request)?;
    let target = Target::of(&mut request).await?;
    let stat = stat(&target, path.clone()).await?;
    // In an archive of `/`, Docker uses absolute paths. An empty `name` keeps the path's own name.
    let is_root = path.bytes().all(|byte| byte == b'/');
    let request = ReadFilesRequest {
        path,
        name: if is_root { "/" } else { "" }.to_owned(),
        ..ReadFilesRequest::default()
    };
    let parts = target.client().read_files(request).await?;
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
    let parts = stream::iter(first.map(Ok)).chain(parts).try_filter(|part| ready(!part.is_empty()));
    Ok(response::stream(Some(content_type), parts.map_ok(Bytes::from).map_err(io::Error::other)))
}

pub(crate) async fn write(mut request: Request) -> Answer {
    let path = path(&request)?;
    let target = Target::of(&mut request).await?;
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
        keep_kinds: request.query.flag("noOverwriteDirNonDir"),
        owner,
    };
    let (parts, receiver) = mpsc::channel(1);
    let messages = stream::iter([Part::Options(options)])
        .chain(ReceiverStream::new(receiver))
        .map(|part| WriteFilesRequest { part: Some(part) });
    let mut body = request.body.into_data_stream();
    let receiving = async move {
        let mut is_empty = true;
        loop {
            let part = tokio::time::timeout(PART_TIMEOUT, body.try_next()).await;
            let late =
                |_| Error::new(StatusCode::REQUEST_TIMEOUT, "the archive did not arrive in time");
            let broken = |error| Error::invalid(format!("failed to read the body: {error}"));
            let Some(data) = part.map_err(late)?.map_err(broken)? else {
                if is_empty {
                    drop(parts.send(Part::Data(EMPTY_ARCHIVE.to_vec())).await);
                }
                return Ok(());
            };
            is_empty &= data.is_empty();
            // The body is drained even after an error: clients only read the response afterwards.
            drop(parts.send(Part::Data(data.into())).await);
        }
    };
    let writing = async { Ok::<_, Error>(target.client().write_files(messages).await) };
    let ((), written) = tokio::try_join!(receiving, writing)?;
    written.map_err(|status| error_with_key(&target, status))?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn changes(mut request: Request) -> Answer {
    let target = Target::of(&mut request).await?;
    let request = ListChangesRequest {};
    let mut parts = target.client().list_changes(request).await?;
    let mut changes = vec![];
    while let Some(part) = parts.message().await? {
        for change in part.changes {
            // The numbers of the kinds are those of Docker.
            changes.push(json!({"Path": change.path, "Kind": change.kind}));
        }
    }
    ok(&(!changes.is_empty()).then_some(changes))
}

pub(crate) async fn export(mut request: Request) -> Answer {
    let target = Target::of(&mut request).await?;
    let Ok(containers) = containers_if_here(&target).await else {
        let request = ExportRequest { key: target.id.to_string() };
        let parts = target.files_client().export(request).await?;
        return archive_response("application/octet-stream", parts.map_ok(|part| part.data)).await;
    };
    let parts = containers.export(target.id.as_str()).await?;
    target.report("export", &[]).await;
    archive_response("application/octet-stream", parts).await
}

pub(crate) async fn commit(mut request: Request) -> Answer {
    let mut config: NewContainer = refused::decode(request.object().await?, refused::COMMIT)?;
    let query = &request.query;
    let key = query.get("container").to_owned();
    let target = Target::find(Arc::clone(&request.api), request.origin, key).await?;
    let lines = query
        .all("changes")
        .flat_map(str::lines)
        .filter(|line| !line.trim().is_empty())
        .map(str::to_owned);
    let commit = Commit {
        image: match (query.get("repo"), query.get("tag")) {
            ("", _) => String::new(),
            (repository, "") => repository.to_owned(),
            (repository, tag) => format!("{repository}:{tag}"),
        },
        author: query.get("author").to_owned(),
        message: query.get("comment").to_owned(),
        healthcheck: config.healthcheck.take(),
        changes: config.into_instructions().into_iter().chain(lines).collect(),
        pause: query.get("pause").is_empty() || query.flag("pause"),
    };
    let id = match containers_if_here(&target).await {
        Ok(containers) => containers.commit(target.id.as_str(), commit).await?.to_string(),
        Err(_) => commit_on_its_node(&target, commit).await?,
    };
    Ok(json_response(StatusCode::CREATED, &json!({"Id": id})))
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
    let response = target.files_client().commit(request).await?;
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
