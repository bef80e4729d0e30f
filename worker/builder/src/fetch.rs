//! Gets files that are not in a directory of the client: downloads, repositories and archives.

mod context;
mod git;

use std::fs::{File, Permissions};
use std::io::{self, Read, Seek as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use background::on_thread;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use dockerfile::Network;
use files::RemoveOnDrop;
use image::LayerPin;
use oci::{Digest, Hasher};
use registry::FileError;
use runtime::LayerMount;
use types::Timestamp;
use zeroize::Zeroizing;

use crate::copy::unpack;
use crate::error::Error;
use crate::job::Job;
use crate::layer::Cleanup;
use crate::remote::{Remote, RemoteKind};
use crate::resources::BuildResources;
pub(crate) use context::context;

/// Mode of a download, as in Docker.
const DOWNLOAD_MODE: u32 = 0o600;
const BUFFER_BYTES: usize = 256 << 10;
/// The subdirectory of the temporary directory that receives the files.
const FILES: &str = "files";

/// Files in a temporary directory.
pub(crate) struct Fetched {
    files: PathBuf,
    /// Newer files get this time, in seconds since 1970, so that the same source always produces
    /// the same layer. `None` keeps all times.
    latest_mtime: Option<i64>,
    temp_dir: RemoveOnDrop,
    room: image::Room,
}

impl Fetched {
    fn new(resources: &BuildResources) -> Result<Self, Error> {
        let temp_dir = resources.temp_dir()?;
        let files = temp_dir.path().join(FILES);
        std::fs::create_dir(&files)
            .and_then(|()| std::fs::set_permissions(&files, Permissions::from_mode(0o755)))
            .map_err(|error| Error::file("create", &files, error))?;
        Ok(Self { room: resources.images().room().clone(), files, latest_mtime: None, temp_dir })
    }

    /// Stores the files as a layer. Blocks.
    pub(crate) fn into_layer(self, resources: &BuildResources) -> Result<LayerPin, Error> {
        self.normalize_times(resources)?;
        Ok(resources.images().add_layer(&self.files)?)
    }

    /// Applies `latest_mtime`, with the cleanup of a layer that has no lower layers.
    fn normalize_times(&self, resources: &BuildResources) -> Result<(), Error> {
        let cleanup = Cleanup { latest_mtime: self.latest_mtime, ..Cleanup::default() };
        cleanup.apply(&self.files, &LayerMount::directory(resources.temp_dir()?.path())?)
    }

    /// Unpacks `content` if it is an archive, and otherwise stores it as the Dockerfile. Blocks.
    fn store_context(&self, content: impl Read) -> Result<(), Error> {
        let path = self.temp_dir.path().join("archive");
        let (file, _) = store(self.room.for_stream(content), &path)?;
        if unpack::is_archive(&file) {
            let target = LayerMount::directory(&self.files)?;
            let root_owner = Some((0, 0));
            unpack::unpack(file, &target, "/", root_owner, "of the context", &self.room)?;
            return std::fs::remove_file(&path)
                .map_err(|error| Error::file("remove", &path, error));
        }
        std::fs::rename(&path, self.files.join(context::DOCKERFILE))
            .map_err(|error| Error::file("move", &path, error))
    }
}

/// Gets remote files. The client shows the output of git in the step with the number `step`.
pub(crate) async fn fetch(job: &Job<'_>, remote: &Remote, step: u32) -> Result<Fetched, Error> {
    if job.request.scope.is_some() {
        return Err(Error::Refused(format!(
            "{}: a deployer cannot let the node download files: use RUN with curl or git",
            remote.url
        )));
    }
    let target = Fetched::new(job.resources)?;
    // The futures are boxed, because they are large.
    let result = match &remote.kind {
        RemoteKind::Git(repo) => Box::pin(git::check_out(job, remote, repo, target, step)).await,
        RemoteKind::File { .. } | RemoteKind::Context => {
            Box::pin(download(job, remote, target)).await
        }
    };
    result.map_err(|error| Error::Refused(format!("{}: {}", remote.url, failure::chain(&error))))
}

/// Downloads with the HTTP client of the registry. The names of the secrets are those of BuildKit.
async fn download(job: &Job<'_>, remote: &Remote, fetched: Fetched) -> Result<Fetched, Error> {
    let host = remote.host();
    let authorization = match first_secret(job, &[format!("HTTP_AUTH_HEADER_{host}")]).await? {
        Some(header) => Some(header),
        None => {
            let token = first_secret(job, &[format!("HTTP_AUTH_TOKEN_{host}")]).await?;
            let bearer = token.map(|token| Zeroizing::new(format!("Bearer {}", *token)));
            bearer.or_else(|| remote.login.as_deref().map(basic_authorization))
        }
    };
    let registry = job.resources.puller.registry();
    let allows_internal_addresses = job.request.network == Network::Host;
    let mut response = registry
        .file(&remote.url, authorization.as_deref().map(String::as_str), allows_internal_addresses)
        .await
        .map_err(|error| {
            Error::Refused(match error {
                FileError::InternalAddress(reason) => {
                    format!("{reason}: only builds with `--network host` reach it")
                }
                FileError::Other(reason) => reason,
            })
        })?;
    // Without a valid `Last-Modified`, the file has the time 1970.
    let modified = response.last_modified().and_then(http_time).unwrap_or_default();
    let (sender, content) = image_transfer::chunk_channel();
    let name = remote.file_name();
    let kind = remote.kind.clone();
    let storing = on_thread(move || {
        match kind {
            RemoteKind::File { checksum } => {
                store_file(content, &fetched.files.join(name), checksum, modified)?
            }
            RemoteKind::Context | RemoteKind::Git(_) => fetched.store_context(content)?,
        }
        Ok(fetched)
    });
    while let Some(chunk) = response.chunk().await.map_err(Error::Refused)? {
        // If the thread has failed and stopped reading, `storing` returns its error.
        if sender.send(Ok(chunk)).await.is_err() {
            break;
        }
    }
    // Closing the channel ends the content for the thread.
    drop(sender);
    storing.await
}

fn store_file(
    content: impl Read,
    path: &Path,
    checksum: Option<Digest>,
    modified: Timestamp,
) -> Result<(), Error> {
    let (file, digest) = store(content, path)?;
    if let Some(expected) = checksum.filter(|expected| *expected != digest) {
        return Err(Error::Refused(format!("digest mismatch: expected {expected}, got {digest}")));
    }
    file.set_permissions(Permissions::from_mode(DOWNLOAD_MODE))
        .and_then(|()| file.set_modified(UNIX_EPOCH + Duration::from_nanos(modified.0)))
        .map_err(|error| Error::file("write", path, error))
}

/// Writes a new file. Returns it for reading, with the digest of its content.
fn store(mut content: impl Read, path: &Path) -> Result<(File, Digest), Error> {
    let mut write = || -> io::Result<(File, Digest)> {
        let mut file = File::create_new(path)?;
        let mut hasher = Hasher::default();
        let mut buffer = vec![0; BUFFER_BYTES];
        while let count @ 1.. = content.read(&mut buffer)? {
            hasher.update(&buffer[..count]);
            file.write_all(&buffer[..count])?;
        }
        file.rewind()?;
        let (digest, _size) = hasher.finish();
        Ok((file, digest))
    };
    write().map_err(|error| Error::file("receive", path, error))
}

async fn first_secret(job: &Job<'_>, ids: &[String]) -> Result<Option<Zeroizing<String>>, Error> {
    for id in ids {
        if let Some(value) = job.secret(id).await? {
            return Ok(Some(Zeroizing::new(String::from_utf8_lossy(&value).trim().to_owned())));
        }
    }
    Ok(None)
}

/// The value of the `Authorization` header for `user:password`.
fn basic_authorization(login: &str) -> Zeroizing<String> {
    Zeroizing::new(format!("Basic {}", BASE64_STANDARD.encode(login)))
}

/// Parses `Wed, 21 Oct 2015 07:28:00 GMT`. The weekday is ignored, whereas `httpdate` rejects a
/// date with a wrong or unabbreviated one.
fn http_time(text: &str) -> Option<Timestamp> {
    const MONTHS: [&str; 12] =
        ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];
    let [_, day, month, year, time, "GMT"] = text.split(' ').collect::<Vec<_>>()[..] else {
        return None;
    };
    let month_number = MONTHS.iter().position(|name| *name == month)? + 1;
    let unused_now = Timestamp::default();
    types::timestamp::point(&format!("{year}-{month_number:02}-{day}T{time}Z"), unused_now).ok()
}
