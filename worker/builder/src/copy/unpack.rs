//! Unpacks archives for `ADD`.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use archive::{Ids, Kind, Replaced, TarReader, Tree, confined};
use image::{Room, decompress};
use runtime::LayerMount;
use rustix::fs::OFlags;

use crate::error::Error;

/// Position of the magic number `ustar` in the first header of a tar archive.
const MAGIC_RANGE: std::ops::Range<usize> = 257..262;
/// Maximum size of an unpacked archive in bytes, which protects the disk.
const BYTES_MAX: u64 = 64 << 30;
const FILES_MAX: u64 = 2_000_000;
const HEADER_BYTES: usize = 512;
const BUFFER_BYTES: usize = 128 << 10;
const DISK_CHECK_INTERVAL_BYTES: u64 = 8 << 20;

/// Whether a file is a tar archive, also a compressed one; false after an error. Rewinds the file.
pub(crate) fn is_archive(mut file: &File) -> bool {
    let mut header = [0; HEADER_BYTES];
    let read = decompress(file).and_then(|mut content| content.read_exact(&mut header));
    // The V7 format has no magic number, so a header with a valid checksum also counts.
    let first_entry = TarReader::new(&header[..], "the file").next_entry();
    let has_header =
        read.is_ok() && (header[MAGIC_RANGE] == *b"ustar" || matches!(first_entry, Ok(Some(_))));
    file.rewind().is_ok() && has_header
}

/// Unpacks an archive to a directory of the image, which its files and links cannot leave. `owner`
/// replaces the user and group of all files. `archive` is its name in errors.
pub(crate) fn unpack(
    file: File,
    target: &LayerMount,
    destination: &str,
    owner: super::Owner,
    archive: &str,
    room: &Room,
) -> Result<(), Error> {
    let failed = |error: io::Error| Error::file("unpack", archive.as_ref(), error);
    let root = target
        .open(destination, OFlags::RDONLY | OFlags::DIRECTORY)
        .map_err(|errno| failed(errno.into()))?;
    let unmapped_ids = Some(Ids::default());
    let what = format!("the archive {archive}");
    let mut tree = Tree::at(root, Path::new(destination), &what, unmapped_ids, Replaced::Removed);
    let mut tar = TarReader::new(room.for_stream(decompress(file).map_err(failed)?), &what);
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut total_bytes = 0;
    let mut file_count = 0;
    let mut next_check = DISK_CHECK_INTERVAL_BYTES;
    while let Some(mut entry) = tar.next_entry()? {
        file_count += 1;
        check_size(archive, total_bytes, file_count)?;
        if let Some((uid, gid)) = owner {
            entry.uid = uid;
            entry.gid = gid;
        }
        // Other attributes could control overlayfs or the security policy of the node.
        entry.xattrs.retain(|key, _| key.starts_with(b"user.") || key == b"security.capability");
        let path = entry.path.clone();
        let components = confined(&path).map_err(|error| {
            Error::Refused(format!("the archive {archive} has a file that {}", error.reason()))
        })?;
        // The entry of the root has no components, and is skipped.
        let Some((&file_name, parents)) = components.split_last() else { continue };
        // Replacing a link such as `/lib` would hide all files behind it.
        if entry.kind == Kind::Directory && tree.is_link_to_directory(parents, file_name)? {
            continue;
        }
        tree.enter(parents)?;
        if entry.kind != Kind::File {
            tree.create_other(parents, file_name, &entry)?;
            continue;
        }
        let mut output = tree.file(file_name)?;
        while tar.left() > 0 {
            // A hole is a range of zeros that a sparse file does not store.
            let hole = tar.skip_hole();
            if hole > 0 {
                let end = output.stream_position().map_err(failed)? + hole;
                output.set_len(end).map_err(failed)?;
                output.seek(io::SeekFrom::Start(end)).map_err(failed)?;
                total_bytes += hole;
            }
            let count = tar.read_part(&mut buffer)?;
            output.write_all(&buffer[..count]).map_err(failed)?;
            total_bytes += count as u64;
            check_size(archive, total_bytes, file_count)?;
            if total_bytes >= next_check {
                next_check = total_bytes + DISK_CHECK_INTERVAL_BYTES;
                check_disk(&output, archive)?;
            }
        }
        tree.finish_file(&output, &entry)?;
    }
    Ok(tree.finish()?)
}

fn check_size(archive: &str, bytes: u64, files: u64) -> Result<(), Error> {
    if files > FILES_MAX || bytes > BYTES_MAX {
        let limits = format!("{BYTES_MAX} bytes or {FILES_MAX} files");
        return Err(Error::Refused(format!("the archive {archive} has more than {limits}")));
    }
    Ok(())
}

/// Fails if the disk of `file` is nearly full. That also cancels the build, but not this thread.
fn check_disk(file: &File, archive: &str) -> Result<(), Error> {
    let open_file = format!("/proc/self/fd/{}", file.as_raw_fd());
    let Some(what) = host_check::disk::shortage(open_file.as_ref()) else { return Ok(()) };
    Err(Error::Refused(format!("the node's disk is too full for the archive {archive}: {what}")))
}
