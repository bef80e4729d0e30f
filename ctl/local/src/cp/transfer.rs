//! Reads an archive from the source of a copy, and writes it to the destination, the sink. The two
//! sides run concurrently, and are connected by a queue of chunks.

use std::path::PathBuf;

use archive::{Ids, Replaced, TarReader, Tree};
use background::blocking;
use ctl_client::error::Error;
use ctl_client::output::{self, Stream};
use proto::containers::containers_client::ContainersClient;
use proto::containers::write_files_request::Part;
use proto::containers::{ReadFilesRequest, WriteFilesOptions, WriteFilesRequest};
use rustix::fs::{CWD, Mode, OFlags, openat};
use tokio::io::AsyncReadExt as _;
use tokio_stream::StreamExt as _;
use tokio_stream::wrappers::ReceiverStream;

use super::chunks::{ChunkReceiver, ChunkSender, channel};
use super::local::LocalFile;

const STDIN_CHUNK_BYTES_MAX: usize = 256 << 10;
/// The name of the archive in error messages.
const ARCHIVE: &str = "the copy";

/// The source of a copy. `name` is the name that the file or directory receives in the archive.
pub(super) enum Source {
    Stdin,
    Local { file: LocalFile, name: String },
    Container { client: ContainersClient, path: String, follow_link: bool, name: String },
}

/// The destination of a copy: an existing directory, or standard output.
pub(super) enum Sink {
    Stdout,
    Local { directory: PathBuf, keep_owners: bool },
    Container { client: ContainersClient, path: String, keep_owners: bool },
}

impl Source {
    /// Sends the archive to `sender`. If the sink stops receiving, `send` returns false and a write
    /// fails with a broken pipe. The result is then `Ok`, because the sink reports its own error.
    pub(super) async fn read(self, sender: ChunkSender) -> Result<(), Error> {
        match self {
            Self::Stdin => {
                let mut stdin = tokio::io::stdin();
                loop {
                    let mut chunk = Vec::with_capacity(STDIN_CHUNK_BYTES_MAX);
                    let count = tokio::select! {
                        count = stdin.read_buf(&mut chunk) => count?,
                        () = sender.closed() => return Ok(()),
                    };
                    if count == 0 || !sender.send(chunk).await {
                        return Ok(());
                    }
                }
            }
            Self::Local { file, name } => match blocking(move || file.pack(&name, sender)).await {
                Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Ok(()),
                packed => packed.map_err(|error| Error::Failed(error.to_string())),
            },
            Self::Container { client, path, follow_link, name } => {
                let request = ReadFilesRequest { path, follow_link, name };
                let mut responses = client.read_files(request).await?;
                while let Some(response) = responses.message().await? {
                    if !sender.send(response.data).await {
                        break;
                    }
                }
                Ok(())
            }
        }
    }
}

impl Sink {
    pub(super) async fn write(self, mut chunks: ChunkReceiver) -> Result<(), Error> {
        match self {
            Self::Stdout => {
                while let Some(chunk) = chunks.receiver.recv().await {
                    output::program(Stream::Stdout, &chunk)?;
                }
                Ok(())
            }
            Self::Local { directory, keep_owners } => {
                let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
                let root = openat(CWD, &directory, flags, Mode::empty())
                    .map_err(|errno| Error::at(&directory)(errno.into()))?;
                // The default `Ids` keep the owners. With `None`, the files belong to this user.
                let owner_mapping = keep_owners.then(Ids::default);
                // `Replaced::Kept` refuses to replace a directory with a file, and the reverse.
                let tree = Tree::at(root, &directory, ARCHIVE, owner_mapping, Replaced::Kept);
                let extract = move || {
                    // Sparse files may have holes of any size, because the extraction skips them.
                    let mut tar = TarReader::new(chunks, ARCHIVE).with_all_holes();
                    archive::extract(&mut tar, tree, ARCHIVE)
                };
                blocking(extract).await.map_err(|error| Error::Failed(failure::chain(&error)))
            }
            Self::Container { client, path, keep_owners } => {
                // `keep_kinds` refuses to replace a directory with a file, and the reverse. An
                // empty `owner` leaves the owners to `keep_owners`.
                let options =
                    WriteFilesOptions { path, keep_owners, keep_kinds: true, owner: String::new() };
                write_to_container(&client, options, chunks).await
            }
        }
    }
}

async fn write_to_container(
    client: &ContainersClient,
    options: WriteFilesOptions,
    chunks: ChunkReceiver,
) -> Result<(), Error> {
    let message = |part| WriteFilesRequest { part: Some(part) };
    let data = ReceiverStream::new(chunks.receiver).map(|chunk| Part::Data(chunk.into()));
    let parts = tokio_stream::once(Part::Options(options)).chain(data);
    client.write_files(parts.map(message)).await?;
    Ok(())
}

/// Copies single files and empty directories, each to its path in a container, where they belong to
/// `owner` or else to root.
pub(crate) async fn send_files(
    client: &ContainersClient,
    files: Vec<(PathBuf, String)>,
    owner: String,
) -> Result<(), Error> {
    let (sender, chunks) = channel();
    let packing = blocking(move || {
        let mut builder = tar::Builder::new(sender);
        builder.follow_symlinks(false);
        for (path, target) in files {
            let added = builder.append_path_with_name(&path, target.trim_start_matches('/'));
            added.map_err(|source| Error::File { path, source })?;
        }
        Ok(builder.finish()?)
    });
    let options = WriteFilesOptions { path: "/".to_owned(), owner, ..WriteFilesOptions::default() };
    let (packed, written) = tokio::join!(packing, write_to_container(client, options, chunks));
    // If the container refuses the files, the packer only sees a broken pipe.
    written.and(packed)
}
