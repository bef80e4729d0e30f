//! Contexts that are archives or URLs, and contain their Dockerfile.

use std::ffi::OsStr;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::sync::Arc;

use archive::{Descriptors, Node};
use background::{blocking, on_thread};
use dockerfile::Ignore;
use runtime::LayerMount;
use rustix::fs::{FileType, OFlags};

use super::{Fetched, fetch};
use crate::client::FileReader;
use crate::context::Context;
use crate::error::Error;
use crate::job::Job;
use crate::remote::{Remote, RemoteKind};
use crate::request::ContextSource;
use crate::resources::BuildResources;
use crate::selection;
use crate::walk::{Next, walk};

pub(super) const DOCKERFILE: &str = "Dockerfile";
const IGNORE_FILE: &str = ".dockerignore";
/// Maximum number of bytes that are read of a Dockerfile or `.dockerignore` file. It exceeds the
/// limits of their parsers, so that these report a file that is too large.
const TEXT_BYTES_MAX: u64 = 5 << 20;

/// Gets the context, and completes the request with its Dockerfile and its `.dockerignore` file.
/// `None` if the client has the files.
pub(crate) async fn context(job: &mut Job<'_>) -> Result<Option<Arc<Context>>, Error> {
    let Some(fetched) = receive(job).await? else { return Ok(None) };
    let resources = Arc::clone(job.resources);
    let path = job.request.dockerfile_path.clone();
    let needs_dockerfile = job.request.dockerfile.is_empty();
    let opened = blocking(move || open(fetched, &resources, &path, needs_dockerfile));
    let (context, dockerfile, ignore) = opened.await?;
    if let Some(dockerfile) = dockerfile {
        job.client.dockerfile(&dockerfile).await;
        job.request.dockerfile = dockerfile;
    }
    job.request.ignore = ignore;
    Ok(Some(Arc::new(context)))
}

async fn receive(job: &Job<'_>) -> Result<Option<Fetched>, Error> {
    let number = job.next_internal_number();
    let fetched = match &job.request.context {
        ContextSource::Files => return Ok(None),
        ContextSource::Archive => {
            let unpacking = async {
                // The archive is the only file of the main context, whose name is empty.
                let chunks = job.client.read("", vec![0]).await.map_err(Error::Client)?;
                let fetched = Fetched::new(job.resources)?;
                on_thread(move || fetched.unpack(FileReader::new(chunks)).map(|()| fetched)).await
            };
            job.run_step(number, "[internal] unpack the context".to_owned(), unpacking).await
        }
        ContextSource::Url(url) => {
            let mut remote = Remote::context(url).map_err(Error::Refused)?;
            if let RemoteKind::Git(checkout) = &mut remote.kind {
                let keeps = job.request.args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR");
                checkout.keeps_git_directory |=
                    keeps.is_some_and(|value| value == "1" || value == "true");
            }
            let title = format!("[internal] download {}", remote.url);
            job.run_step(number, title, fetch(job, &remote, number)).await
        }
    };
    fetched.map(Some)
}

/// Returns the context without its ignored files, the Dockerfile at `path` if it is needed, and the
/// text of the `.dockerignore` file. An empty `path` means `Dockerfile`.
fn open(
    fetched: Fetched,
    resources: &BuildResources,
    path: &str,
    needs_dockerfile: bool,
) -> Result<(Context, Option<Vec<u8>>, String), Error> {
    let root = LayerMount::directory(&fetched.files)?;
    let path = if path.is_empty() { DOCKERFILE } else { path };
    let mut dockerfile = None;
    if needs_dockerfile {
        dockerfile = read(&root, path);
        if dockerfile.is_none() && path == DOCKERFILE {
            dockerfile = read(&root, "dockerfile");
        }
        if dockerfile.is_none() {
            return Err(Error::Refused(format!("the context has no file {path}")));
        }
    }
    let text = read(&root, &format!("{path}{IGNORE_FILE}")).or_else(|| read(&root, IGNORE_FILE));
    let text = String::from_utf8_lossy(&text.unwrap_or_default()).into_owned();
    let ignore = Ignore::parse(&text)
        .map_err(|problem| Error::Refused(format!("{IGNORE_FILE}: {problem}")))?;
    let removed = remove_ignored(&fetched, &ignore);
    removed.map_err(|error| Error::file("remove ignored files in", &fetched.files, error))?;
    fetched.normalize_times(resources)?;
    let all = selection::select(&root, ".")?;
    let identity = selection::digest(&root, &all, &Ignore::default(), &|_| None)?;
    Ok((Context::temporary(fetched.files, identity, fetched.work), dockerfile, text))
}

/// Reads a regular file. Symbolic links cannot lead out of the context.
fn read(root: &LayerMount, path: &str) -> Option<Vec<u8>> {
    let node = Node::new(root.open(path, OFlags::PATH).ok()?).ok()?;
    if node.kind() != FileType::RegularFile {
        return None;
    }
    let file = node.open_file(&Descriptors::open().ok()?).ok()?;
    let mut bytes = Vec::new();
    file.take(TEXT_BYTES_MAX).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

fn remove_ignored(fetched: &Fetched, ignore: &Ignore) -> io::Result<()> {
    let mut ignored = Vec::new();
    walk(&Node::at(rustix::fs::CWD, &fetched.files)?.into(), &mut |path, node| {
        let excluding_line = ignore.line(&String::from_utf8_lossy(path));
        if excluding_line.is_some() {
            ignored.push((fetched.files.join(OsStr::from_bytes(path)), node.is_directory()));
        }
        Ok(Next::Enter)
    })?;
    for (path, is_directory) in ignored.into_iter().rev() {
        if is_directory {
            // The removal fails, as intended, if the directory contains a file that is not ignored.
            drop(std::fs::remove_dir(path));
        } else {
            std::fs::remove_file(path)?;
        }
    }
    Ok(())
}
