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
    let preparing = blocking(move || prepare(fetched, &resources, &path, needs_dockerfile));
    let (context, dockerfile, ignore_text) = preparing.await?;
    if let Some(dockerfile) = dockerfile {
        job.client.dockerfile(&dockerfile).await;
        job.request.dockerfile = dockerfile;
    }
    job.request.ignore = ignore_text;
    Ok(Some(Arc::new(context)))
}

async fn receive(job: &Job<'_>) -> Result<Option<Fetched>, Error> {
    let step = job.next_internal_number();
    let fetched = match &job.request.context {
        ContextSource::Files => return Ok(None),
        ContextSource::Archive => {
            let unpacking = async {
                // The archive is file 0, the only one, of the main context, whose name is empty.
                let chunks = job.client.read("", vec![0]).await.map_err(Error::Client)?;
                let fetched = Fetched::new(job.resources)?;
                on_thread(move || fetched.store_context(FileReader::new(chunks)).map(|()| fetched))
                    .await
            };
            job.run_step(step, "[internal] unpack the context".to_owned(), unpacking).await
        }
        ContextSource::Url(url) => {
            let mut remote = Remote::context(url).map_err(Error::Refused)?;
            if let RemoteKind::Git(checkout) = &mut remote.kind {
                let keep_argument = job.request.args.get("BUILDKIT_CONTEXT_KEEP_GIT_DIR");
                checkout.keeps_git_directory |=
                    keep_argument.is_some_and(|value| value == "1" || value == "true");
            }
            let title = format!("[internal] download {}", remote.url);
            job.run_step(step, title, fetch(job, &remote, step)).await
        }
    };
    fetched.map(Some)
}

/// Removes the ignored files and normalizes the times. Returns the context, the Dockerfile at
/// `path` (empty for the default) if it is needed, and the text of the `.dockerignore` file.
fn prepare(
    fetched: Fetched,
    resources: &BuildResources,
    path: &str,
    needs_dockerfile: bool,
) -> Result<(Context, Option<Vec<u8>>, String), Error> {
    let root = LayerMount::directory(&fetched.files)?;
    let path = if path.is_empty() { DOCKERFILE } else { path };
    // As in Docker, the default name may be in lower case, and `PATH.dockerignore` comes first.
    let lower_case = || if path == DOCKERFILE { read(&root, "dockerfile") } else { None };
    let missing = || Error::Refused(format!("the context has no file {path}"));
    let read_dockerfile = || read(&root, path).or_else(lower_case).ok_or_else(missing);
    let dockerfile = needs_dockerfile.then(read_dockerfile).transpose()?;
    let bytes = read(&root, &format!("{path}{IGNORE_FILE}")).or_else(|| read(&root, IGNORE_FILE));
    let ignore_text = types::text_file::decode(&bytes.unwrap_or_default()).into_owned();
    let ignore = Ignore::parse(&ignore_text)
        .map_err(|problem| Error::Refused(format!("{IGNORE_FILE}: {problem}")))?;
    remove_ignored(&fetched, &ignore)
        .map_err(|error| Error::file("remove ignored files in", &fetched.files, error))?;
    fetched.normalize_times(resources)?;
    let all = selection::select(&root, ".")?;
    let nothing_excluded = Ignore::default();
    let identity = selection::digest(&root, &all, &nothing_excluded, &|_path| None)?;
    Ok((Context::temporary(fetched.files, identity, fetched.temp_dir), dockerfile, ignore_text))
}

/// Reads a regular file; `None` after any error. Symbolic links cannot lead out of the context.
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
        if ignore.line(&String::from_utf8_lossy(path)).is_some() {
            ignored.push((fetched.files.join(OsStr::from_bytes(path)), node.is_directory()));
        }
        Ok(Next::Enter)
    })?;
    // In reverse order, the files in a directory are removed before it.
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
