//! Stores the files of an image archive temporarily and computes their digests.
//!
//! Archives are streams and contain their files in any order (`docker save` writes the manifest
//! last), so everything is received before it is interpreted. Paths in the archive are only map
//! keys and never used on the file system.

use std::collections::HashMap;
use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use archive::{Kind, TarReader};
use oci::{Digest, Hasher, printable};
use serde::de::DeserializeOwned;

use crate::Error;
use crate::compression::decompress;
use crate::options::Limits;
use crate::progress::{Progress, REPORT_EVERY_BYTES};
use crate::readers::LimitedReader;
use crate::staging::Staging;

/// Name of the archive in error messages.
pub(crate) const ARCHIVE: &str = "the archive";
/// Maximum number of symbolic links to follow. Real archives need one: before release 25,
/// `docker save` wrote a shared layer as a link to its first copy.
const LINKS_MAX: usize = 8;
const BUFFER_BYTES: usize = 128 * 1024;

/// A file of the archive.
#[derive(Clone, Debug)]
pub(crate) struct Blob {
    pub(crate) file: PathBuf,
    pub(crate) digest: Digest,
    pub(crate) bytes: u64,
}

#[derive(Clone, Debug)]
enum Item {
    Blob(Blob),
    /// A symbolic or hard link, with the normalized path of its target.
    Link(Vec<u8>),
}

/// All files of an archive.
pub(crate) struct Spool {
    /// By normalized path.
    items: HashMap<Vec<u8>, Item>,
    document_bytes_max: u64,
}

impl Spool {
    /// Receives an archive and stores its files in the staging area.
    pub(crate) fn receive(
        reader: impl Read,
        staging: &Staging,
        limits: &Limits,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<Self, Error> {
        let stream = decompress(reader).map_err(|error| Error::of_read(ARCHIVE, error))?;
        let stream = staging.room.for_stream(LimitedReader::new(stream, limits.archive_bytes_max));
        let dir = &staging.spool();
        let mut receiver = Receiver {
            tar: TarReader::new(stream, ARCHIVE),
            dir,
            file_count: 0,
            bytes: 0,
            buffer: vec![0; BUFFER_BYTES],
            progress,
        };
        let mut items = HashMap::new();
        let mut entry_count = 0;
        while let Some(entry) = receiver.tar.next_entry()? {
            entry_count += 1;
            if entry_count > limits.entries_max {
                return Err(Error::TooLarge {
                    what: ARCHIVE.to_owned(),
                    limit: format!("{} entries", limits.entries_max),
                });
            }
            let path = normalize(&entry.path, None)?;
            let item = match &entry.kind {
                Kind::File => Item::Blob(receiver.store_entry()?),
                Kind::Symlink { target } => Item::Link(normalize(&entry.path, Some(&target[..]))?),
                Kind::Hardlink { target } => Item::Link(normalize(target, None)?),
                Kind::Directory
                | Kind::CharDevice { .. }
                | Kind::BlockDevice { .. }
                | Kind::Fifo => continue,
            };
            items.insert(path, item);
        }
        receiver.tar.require_end_marker()?;
        // Reading the rest lets the decompressor verify its checksum.
        receiver.tar.drain()?;
        Ok(Self { items, document_bytes_max: limits.document_bytes_max })
    }

    /// Finds a file by path and follows links.
    pub(crate) fn by_path(&self, path: &str) -> Option<&Blob> {
        let mut path = normalize(path.as_bytes(), None).ok()?;
        for _link in 0..=LINKS_MAX {
            match self.items.get(&path)? {
                Item::Blob(blob) => return Some(blob),
                Item::Link(target) => path.clone_from(target),
            }
        }
        None
    }

    /// Finds a blob of an OCI layout by digest and verifies it.
    pub(crate) fn by_digest(&self, digest: Digest, what: &str) -> Result<&Blob, Error> {
        let path = format!("blobs/sha256/{}", digest.hex());
        let blob = self
            .by_path(&path)
            .ok_or_else(|| Error::Missing { what: format!("{what} {digest}") })?;
        if blob.digest != digest {
            return Err(Error::DigestMismatch {
                what: what.to_owned(),
                expected: digest,
                got: blob.digest,
            });
        }
        Ok(blob)
    }

    /// Reads a document (manifest, index or configuration), which errors call `what`.
    pub(crate) fn read(&self, blob: &Blob, what: &str) -> Result<Vec<u8>, Error> {
        if blob.bytes > self.document_bytes_max {
            return Err(Error::TooLarge {
                what: what.to_owned(),
                limit: format!("{} bytes", self.document_bytes_max),
            });
        }
        std::fs::read(&blob.file).map_err(Error::failed_to("read", &blob.file))
    }

    pub(crate) fn parse<T: DeserializeOwned>(&self, blob: &Blob, what: &str) -> Result<T, Error> {
        parse_json(&self.read(blob, what)?, what)
    }
}

pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8], what: &str) -> Result<T, Error> {
    serde_json::from_slice(bytes).map_err(|source| Error::BadJson { what: what.to_owned(), source })
}

/// Writes the current entry of an archive to a file.
struct Receiver<'a, R> {
    tar: TarReader<R>,
    dir: &'a Path,
    /// Number of files so far, which is also the name of the next file.
    file_count: u64,
    /// Total size of the files so far.
    bytes: u64,
    buffer: Vec<u8>,
    progress: &'a mut dyn FnMut(Progress),
}

impl<R: Read> Receiver<'_, R> {
    fn store_entry(&mut self) -> Result<Blob, Error> {
        let path = self.dir.join(self.file_count.to_string());
        self.file_count += 1;
        let mut file = File::create_new(&path).map_err(Error::failed_to("create", &path))?;
        let mut hasher = Hasher::default();
        loop {
            let length = self.tar.read_contents(&mut self.buffer)?;
            if length == 0 {
                break;
            }
            hasher.update(&self.buffer[..length]);
            file.write_all(&self.buffer[..length]).map_err(Error::failed_to("write", &path))?;
            // Progress is reported whenever the total crosses a multiple of `REPORT_EVERY_BYTES`.
            let earlier_reports = self.bytes / REPORT_EVERY_BYTES;
            self.bytes += length as u64;
            if self.bytes / REPORT_EVERY_BYTES > earlier_reports {
                (self.progress)(Progress::Receiving { bytes: self.bytes });
            }
        }
        let (digest, bytes) = hasher.finish();
        Ok(Blob { file: path, digest, bytes })
    }
}

/// The `path` of an entry without empty components and `.`. With the `link_target` of a symbolic
/// link, returns the path to which the link leads instead. An empty target leads to the link.
fn normalize(path: &[u8], link_target: Option<&[u8]>) -> Result<Vec<u8>, Error> {
    let escapes = |reason: &str| Error::Escapes {
        what: ARCHIVE.to_owned(),
        entry: printable(path),
        reason: reason.to_owned(),
    };
    let mut parts = archive::components(path).map_err(|bad_path| escapes(bad_path.reason()))?;
    if let Some(target) = link_target.filter(|target| !target.is_empty()) {
        if target.starts_with(b"/") {
            return Err(escapes("links to an absolute path"));
        }
        let _link_name = parts.pop();
        for part in target.split(|&byte| byte == b'/') {
            match part {
                b"" | b"." => {}
                b".." if parts.is_empty() => return Err(escapes("links out of the archive")),
                b".." => parts.truncate(parts.len() - 1),
                name => parts.push(name),
            }
        }
    }
    Ok(parts.join(&b'/'))
}
