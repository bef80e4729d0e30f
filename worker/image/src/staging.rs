//! The staging area, in which a load, import, pull or build unpacks layers. Complete layers are
//! moved to the store, and the rest is removed. A diff ID is the digest of an uncompressed layer.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use archive::TarReader;
use files::RemoveOnDrop;
use flate2::read::GzEncoder;
use oci::Digest;
use oci::manifest::Descriptor;

use crate::Error;
use crate::compression::decompress;
use crate::layout::ArchivedLayer;
use crate::options::Limits;
use crate::progress::{Progress, ignore_progress};
use crate::readers::{HashingReader, LimitedReader};
use crate::receiving::{GrowingArchive, Recorder};
use crate::record::{ArchiveRecord, Compression, LayerRecord};
use crate::room::Room;
use crate::unpack::{Unpacked, unpack};

pub(crate) const FILES_DIR: &str = "diff";
/// The archive of the layer, for registries and other nodes.
pub(crate) const ARCHIVE_FILE: &str = "archive";
/// Directory of a layer whose diff ID is not known yet. Others are named after their diff ID.
const NEW_LAYER_DIR: &str = "new";
/// Length of the longest magic number of a compression, which is that of xz.
const MAGIC_BYTES: u64 = 6;

/// Called with the path of an archive as soon as the file exists. Returns the state through which
/// readers for other nodes follow the growing file, or `None` if it is not shared.
type Announce<'a> = &'a dyn Fn(&Path) -> Option<Arc<GrowingArchive>>;

/// The [`Announce`] for archives that other nodes cannot read while they arrive.
const NOT_SHARED: Announce<'static> = &|_path| None;

/// A temporary directory on the same file system as the layers.
pub(crate) struct Staging {
    dir: RemoveOnDrop,
    pub(crate) room: Room,
}

/// An unpacked layer in the staging area.
#[derive(Debug)]
pub(crate) struct StagedLayer {
    /// The diff ID.
    pub(crate) digest: Digest,
    pub(crate) path: PathBuf,
    pub(crate) record: LayerRecord,
}

struct Contents {
    diff_id: Digest,
    files: Unpacked,
    has_end_marker: bool,
}

impl Staging {
    pub(crate) fn new(tmp: &Path, room: Room) -> Result<Self, Error> {
        let dir = tempfile::Builder::new()
            .prefix("work-")
            .tempdir_in(tmp)
            .map_err(Error::failed_to("create a directory in", tmp))?;
        let staging = Self { dir: RemoveOnDrop::new(dir.keep()), room };
        for part in [staging.spool(), staging.trash()] {
            create_directory(&part)?;
        }
        Ok(staging)
    }

    /// Directory in which a [`crate::spool::Spool`] keeps the files of an image archive.
    pub(crate) fn spool(&self) -> PathBuf {
        self.dir.path().join("files")
    }

    /// Receives the directories that later entries of a layer replace.
    fn trash(&self) -> PathBuf {
        self.dir.path().join("trash")
    }

    fn create_layer_dir(&self, name: &str) -> Result<PathBuf, Error> {
        let path = self.dir.path().join(name);
        create_directory(&path)?;
        create_directory(&path.join(FILES_DIR))?;
        Ok(path)
    }

    /// Directory of a layer while it is being received.
    pub(crate) fn layer_dir(&self, diff_id: Digest) -> PathBuf {
        self.dir.path().join(diff_id.hex())
    }

    /// Unpacks a layer of an image archive and verifies its digest.
    pub(crate) fn unpack_archived(
        &self,
        layer: &ArchivedLayer,
        limits: &Limits,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<StagedLayer, Error> {
        let diff_id = &layer.diff_id;
        let blob = layer.file.blob()?;
        let file = File::open(&blob.file).map_err(Error::failed_to("open", &blob.file))?;
        let (reader, compression) =
            detect_compression(&file).map_err(Error::failed_to("read", &blob.file))?;
        let Some(compression) = compression else {
            // No manifest can describe this file, so `receive` stores an uncompressed copy instead.
            return self.receive(*diff_id, None, reader, limits, NOT_SHARED, progress);
        };
        let what = format!("the layer {diff_id}");
        let path = self.create_layer_dir(&diff_id.hex())?;
        let mut report = progress_reporter(*diff_id, progress);
        let contents = self.unpack_tar(reader, &what, &path, limits, &mut report)?;
        contents.check_digest(*diff_id)?;
        let archive_path = path.join(ARCHIVE_FILE);
        std::fs::rename(&blob.file, &archive_path)
            .map_err(Error::failed_to("create", &archive_path))?;
        let archive = stored_archive(blob.digest, blob.bytes, compression);
        Ok(contents.into_staged(path, archive))
    }

    /// Receives a layer from a registry or another node, unpacks it, and verifies its digests.
    /// If `expected` is given, the archive itself must have that size and digest.
    pub(crate) fn receive(
        &self,
        diff_id: Digest,
        expected: Option<&Descriptor>,
        reader: impl Read,
        limits: &Limits,
        announce: Announce<'_>,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<StagedLayer, Error> {
        let what = format!("the layer {diff_id}");
        let path = self.create_layer_dir(&diff_id.hex())?;
        let mut report = progress_reporter(diff_id, progress);
        let (contents, archive) =
            self.unpack_and_keep(reader, &what, &path, limits, announce, &mut report)?;
        if let Some(expected) = expected {
            check_archive(&archive, expected, what)?;
        }
        contents.check_digest(diff_id)?;
        Ok(contents.into_staged(path, archive))
    }

    /// Like [`Self::receive`], for a layer whose uncompressed digest is not known in advance.
    pub(crate) fn receive_without_diff_id(
        &self,
        expected: &Descriptor,
        reader: impl Read,
        limits: &Limits,
    ) -> Result<StagedLayer, Error> {
        let what = format!("the layer {}", expected.digest);
        let path = self.create_layer_dir(NEW_LAYER_DIR)?;
        let (contents, archive) =
            self.unpack_and_keep(reader, &what, &path, limits, NOT_SHARED, &mut ignore_progress)?;
        check_archive(&archive, expected, what)?;
        Ok(contents.into_staged(path, archive))
    }

    /// Unpacks the archive of a new layer, which error messages call `what`, and compresses it for
    /// registries and other nodes. No digest can reveal truncation, so an end marker is required.
    pub(crate) fn unpack_new(
        &self,
        reader: impl Read,
        what: &str,
        limits: &Limits,
        progress: &mut dyn FnMut(Progress),
    ) -> Result<StagedLayer, Error> {
        let path = self.create_layer_dir(NEW_LAYER_DIR)?;
        let input = compressed(LimitedReader::new(reader, limits.layer_bytes_max))
            .map_err(|error| Error::of_read(what, error))?;
        let mut report = |bytes| progress(Progress::Receiving { bytes });
        let (contents, archive) =
            self.unpack_and_keep(input, what, &path, limits, NOT_SHARED, &mut report)?;
        if !contents.has_end_marker {
            return Err(Error::Truncated { what: what.to_owned() });
        }
        Ok(contents.into_staged(path, archive))
    }

    /// Unpacks a layer and keeps its archive. Archives with a compression that manifests cannot
    /// describe are stored uncompressed.
    fn unpack_and_keep(
        &self,
        reader: impl Read,
        what: &str,
        path: &Path,
        limits: &Limits,
        announce: Announce<'_>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(Contents, ArchiveRecord), Error> {
        let bytes_max = limits.layer_bytes_max;
        let archive_path = path.join(ARCHIVE_FILE);
        let file =
            File::create_new(&archive_path).map_err(Error::failed_to("create", &archive_path))?;
        let growing = announce(&archive_path);
        let (received, detected) = detect_compression(LimitedReader::new(reader, bytes_max))
            .map_err(|error| Error::of_read(what, error))?;
        let (kept, compression): (Box<dyn Read + '_>, _) = match detected {
            Some(compression) => (Box::new(received), compression),
            None => {
                let plain = decompress(received).map_err(|error| Error::of_read(what, error))?;
                let limited = LimitedReader::new(plain, bytes_max);
                (Box::new(limited), Compression::None)
            }
        };
        let mut recorder = Recorder::new(kept, file, growing);
        let unpacked = self.unpack_tar(&mut recorder, what, path, limits, progress);
        let recorded = unpacked.and_then(|contents| {
            let (digest, bytes) = recorder.finish().map_err(|error| Error::of_read(what, error))?;
            Ok((contents, stored_archive(digest, bytes, compression)))
        });
        // A failed write also appears as a read error in `recorded`, so this error has priority.
        match recorder.take_write_error() {
            Some(error) => Err(Error::of_file_operation("write", &archive_path, error)),
            None => recorded,
        }
    }

    fn unpack_tar(
        &self,
        reader: impl Read,
        what: &str,
        path: &Path,
        limits: &Limits,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Contents, Error> {
        let plain = decompress(reader).map_err(|error| Error::of_read(what, error))?;
        let limited = LimitedReader::new(plain, limits.layer_bytes_max);
        let hashing = HashingReader::new(self.room.for_stream(limited));
        let mut tar = TarReader::new(hashing, what);
        let trash = self.trash();
        let files = unpack(&mut tar, &path.join(FILES_DIR), &trash, what, limits, progress)?;
        let has_end_marker = tar.require_end_marker().is_ok();
        // The digest also covers the data after the end marker.
        tar.drain()?;
        Ok(Contents { diff_id: tar.into_inner().digest(), files, has_end_marker })
    }
}

impl Contents {
    fn check_digest(&self, diff_id: Digest) -> Result<(), Error> {
        if self.diff_id == diff_id {
            return Ok(());
        }
        Err(Error::DigestMismatch {
            what: "the uncompressed layer".to_owned(),
            expected: diff_id,
            got: self.diff_id,
        })
    }

    fn into_staged(self, path: PathBuf, archive: ArchiveRecord) -> StagedLayer {
        StagedLayer {
            digest: self.diff_id,
            path,
            record: LayerRecord {
                archive: Some(archive),
                bytes: self.files.bytes,
                entries: self.files.entries,
                is_opaque: self.files.is_opaque,
            },
        }
    }
}

/// The record of an archive whose file exists, as opposed to one that is created on demand.
fn stored_archive(digest: Digest, bytes: u64, compression: Compression) -> ArchiveRecord {
    ArchiveRecord { digest, bytes, compression, is_on_demand: false }
}

/// Checks that an archive is the one that a manifest lists.
fn check_archive(
    archive: &ArchiveRecord,
    expected: &Descriptor,
    what: String,
) -> Result<(), Error> {
    if archive.bytes != expected.size {
        return Err(Error::SizeMismatch { what, expected: expected.size, got: archive.bytes });
    }
    if archive.digest != expected.digest {
        return Err(Error::DigestMismatch {
            what: "the layer".to_owned(),
            expected: expected.digest,
            got: archive.digest,
        });
    }
    Ok(())
}

/// Reports the start of unpacking a layer. Returns a function that reports the bytes so far.
fn progress_reporter(layer: Digest, progress: &mut dyn FnMut(Progress)) -> impl FnMut(u64) {
    progress(Progress::Unpacking { layer, bytes: 0 });
    move |bytes| progress(Progress::Unpacking { layer, bytes })
}

/// Reads the first bytes of an archive. Returns the complete archive and its compression, which is
/// `Some(Compression::None)` for plain tar, and `None` if manifests have no media type for it.
fn detect_compression<R: Read>(mut reader: R) -> io::Result<(impl Read, Option<Compression>)> {
    let mut magic = Vec::new();
    reader.by_ref().take(MAGIC_BYTES).read_to_end(&mut magic)?;
    let compression = match magic[..] {
        [0x1f, 0x8b, ..] => Some(Compression::Gzip),
        // A frame of zstd, or a skippable frame (RFC 8878, 3.1).
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Some(Compression::Zstd)
        }
        // xz, bzip2 and lz4.
        [0xfd, b'7', b'z', b'X', b'Z', 0]
        | [b'B', b'Z', b'h', ..]
        | [0x04, 0x22, 0x4d, 0x18, ..] => None,
        _ => Some(Compression::None),
    };
    Ok((io::Cursor::new(magic).chain(reader), compression))
}

/// Compresses an archive, unless it has a compression that manifests can describe.
fn compressed<'a>(reader: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let (reader, compression) = detect_compression(reader)?;
    Ok(match compression {
        Some(Compression::Gzip | Compression::Zstd) => Box::new(reader),
        Some(Compression::None) | None => {
            let level = flate2::Compression::fast();
            Box::new(GzEncoder::new(decompress(reader)?, level))
        }
    })
}

pub(crate) fn create_directory(path: &Path) -> Result<(), Error> {
    std::fs::DirBuilder::new()
        .mode(0o700)
        .create(path)
        .map_err(Error::failed_to("create the directory", path))
}
