//! Results of a build on the user's machine: `--output`, and a local cache.

use std::io::{self, IsTerminal as _};
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use archive::{Replaced, TarReader, Tree};
use ctl_client::error::Error;
use proto::builds::export::Kind;
use proto::builds::{Export, Start};
use tokio::io::AsyncWriteExt as _;
use tokio::task::JoinHandle;

use super::caches::CacheTarget;
use super::options::{parse_fields, required};

/// The words with which error messages refer to the unpacked files.
const FILES_LABEL: &str = "the files of the image";
const STANDARD_OUTPUT: &str = "-";

/// A value of `--output`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Output {
    /// `None` if no files are written on this machine.
    destination: Option<Destination>,
    image_name: Option<String>,
    pushes: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Destination {
    kind: Kind,
    path: PathBuf,
    /// Whether `path` is a directory into which the archive is unpacked.
    is_unpacked: bool,
}

impl FromStr for Output {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        // `rewrite-timestamp` is accepted and ignored: `SOURCE_DATE_EPOCH` alone has that effect.
        let fields = match text {
            STANDARD_OUTPUT => [("type", "tar"), ("dest", text)].into(),
            _ if !text.contains('=') => [("type", "local"), ("dest", text)].into(),
            _ => parse_fields(text, &["type", "dest", "name", "push", "rewrite-timestamp"])?,
        };
        let type_name = required(&fields, "type")?;
        // Without a kind, nothing is sent to this machine, and the image stays on the node.
        let kind = match type_name {
            "local" | "tar" => Some(Kind::Files),
            "oci" => Some(Kind::Image),
            "docker" => fields.contains_key("dest").then_some(Kind::Image),
            "image" | "registry" | "cacheonly" => None,
            other => {
                return Err(format!(
                    "type {other:?} is not supported: use local, tar, oci, docker, image or registry"
                ));
            }
        };
        let path = match type_name {
            "local" => required(&fields, "dest")?,
            _ => fields.get("dest").unwrap_or(&STANDARD_OUTPUT),
        };
        Ok(Self {
            destination: kind.map(|kind| Destination {
                kind,
                path: path.into(),
                is_unpacked: type_name == "local",
            }),
            image_name: fields.get("name").map(|name| (*name).to_owned()),
            pushes: type_name == "registry" || fields.get("push") == Some(&"true"),
        })
    }
}

impl Output {
    /// Adds this output to the first message of a build.
    pub(super) fn add_to(&self, start: &mut Start) {
        if let Some(destination) = &self.destination {
            start.exports.push(i32::from(destination.kind));
        }
        start.names.extend(self.image_name.clone());
        start.pushes |= self.pushes;
    }

    pub(super) fn is_standard_output(&self) -> bool {
        self.destination.as_ref().is_some_and(Destination::is_standard_output)
    }
}

/// Receives the archives of a build.
pub(super) struct Exports {
    /// The destinations without an archive yet. The node sends the archives of each kind in this
    /// order.
    waiting: Vec<Destination>,
    /// The archive that is arriving.
    open: Option<OpenExport>,
}

struct OpenExport {
    path: PathBuf,
    file: tokio::fs::File,
    /// If `file` is a pipe, the task that unpacks the archive from its other end.
    unpacking: Option<JoinHandle<Result<(), archive::Error>>>,
}

impl Exports {
    pub(super) fn new(outputs: &[Output], cache: Option<&CacheTarget>) -> Result<Self, Error> {
        if outputs.iter().any(Output::is_standard_output) && io::stdout().is_terminal() {
            let problem = "the archive is not shown on a terminal: add dest=FILE or redirect it";
            return Err(Error::Usage(problem.to_owned()));
        }
        let mut waiting: Vec<_> =
            outputs.iter().filter_map(|output| output.destination.clone()).collect();
        if let Some(CacheTarget::Archive(path)) = cache {
            waiting.push(Destination { kind: Kind::Cache, path: path.clone(), is_unpacked: false });
        }
        Ok(Self { waiting, open: None })
    }

    /// Writes the next part of an archive to its destination. A part without data ends the archive.
    pub(super) async fn write(&mut self, export: Export) -> Result<(), Error> {
        let mut open = match self.open.take() {
            Some(open) => open,
            None => {
                let index = self.waiting.iter().position(|next| next.kind == export.kind());
                let unexpected =
                    || Error::Failed("the node has sent files that were not requested".to_owned());
                let destination = self.waiting.remove(index.ok_or_else(unexpected)?);
                let path = destination.path.clone();
                destination.open().map_err(|source| Error::File { path, source })?
            }
        };
        let is_end = export.data.is_empty();
        let written =
            if is_end { open.file.flush().await } else { open.file.write_all(&export.data).await };
        if written.is_ok() && !is_end {
            self.open = Some(open);
            return Ok(());
        }
        // Closing the pipe ends the unpacking, whose error explains a failed write.
        drop(open.file);
        if let Some(unpacking) = open.unpacking {
            let unpacked = unpacking.await.map_err(|error| Error::Failed(error.to_string()))?;
            unpacked.map_err(|error| Error::Failed(failure::chain(&error)))?;
        }
        written.map_err(|source| Error::File { path: open.path, source })
    }
}

impl Destination {
    fn is_standard_output(&self) -> bool {
        !self.is_unpacked && self.path == Path::new(STANDARD_OUTPUT)
    }

    fn open(self) -> io::Result<OpenExport> {
        let mut unpacking = None;
        let file: OwnedFd = if self.is_standard_output() {
            io::stdout().as_fd().try_clone_to_owned()?
        } else if self.is_unpacked {
            std::fs::create_dir_all(&self.path)?;
            let root = std::fs::File::open(&self.path)?.into();
            // `None` sets no owners, so the files belong to the user, as in Docker. With `Kept`, a
            // file in the place of a directory, or the reverse, is an error.
            let tree = Tree::at(root, &self.path, FILES_LABEL, None, Replaced::Kept);
            let (reader, writer) = io::pipe()?;
            unpacking = Some(tokio::task::spawn_blocking(move || {
                // Sparse files may have holes of any size.
                let mut tar = TarReader::new(&reader, FILES_LABEL).with_all_holes();
                archive::extract(&mut tar, tree, FILES_LABEL)?;
                // Discards the padding after the archive, only so that the writer does not fail.
                drop(io::copy(&mut &reader, &mut io::sink()));
                Ok(())
            }));
            writer.into()
        } else {
            if let Some(parent) = self.path.parent() {
                std::fs::create_dir_all(parent)?;
            }
            std::fs::File::create(&self.path)?.into()
        };
        Ok(OpenExport { path: self.path, file: std::fs::File::from(file).into(), unpacking })
    }
}
