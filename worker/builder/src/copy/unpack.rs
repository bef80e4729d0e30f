//! Unpacks archives for `ADD`.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::Path;

use archive::{Ids, Kind, Replaced, TarReader, Tree, confined};
use image::decompress;
use runtime::LayerMount;
use rustix::fs::OFlags;

use crate::error::Error;

/// Position of the magic number `ustar` in the first header of a tar archive.
const MAGIC: std::ops::Range<usize> = 257..262;
/// Maximum size of an unpacked archive in bytes, which protects the disk.
const BYTES_MAX: u64 = 64 << 30;
/// Maximum number of files in an archive.
const FILES_MAX: u64 = 2_000_000;
/// Number of bytes after which the free space is checked again.
const CHECK_BYTES: u64 = 8 << 20;

/// Whether the content of a file is a tar archive, also a compressed one.
pub(crate) fn is_archive(mut file: &File) -> bool {
    let mut header = [0; 512];
    let read = decompress(file).and_then(|mut content| content.read_exact(&mut header));
    // The V7 format has no magic number, so a header with a valid checksum also counts.
    let first_entry = TarReader::new(&header[..], "the file").next_entry();
    let is_archive =
        read.is_ok() && (header[MAGIC] == *b"ustar" || matches!(first_entry, Ok(Some(_))));
    file.rewind().is_ok() && is_archive
}

/// Unpacks an archive to a directory of the image, which its files and links cannot leave. `owner`
/// replaces the user and group of all files. `name` names the archive in errors.
pub(crate) fn unpack(
    file: File,
    target: &LayerMount,
    destination: &str,
    owner: Option<(u32, u32)>,
    name: &str,
) -> Result<(), Error> {
    let failed = |error: io::Error| Error::file("unpack", name.as_ref(), error);
    let root = target
        .open(destination, OFlags::RDONLY | OFlags::DIRECTORY)
        .map_err(|errno| failed(errno.into()))?;
    let ids = Some(Ids::default());
    let what = format!("the archive {name}");
    let mut tree = Tree::at(root, Path::new(destination), &what, ids, Replaced::Removed);
    let mut tar = TarReader::new(decompress(file).map_err(failed)?, &what);
    let mut buffer = vec![0; 128 << 10];
    let mut bytes = 0;
    let mut files = 0;
    let mut next_check = CHECK_BYTES;
    while let Some(mut entry) = tar.next_entry()? {
        files += 1;
        check_size(name, bytes, files)?;
        if let Some((uid, gid)) = owner {
            entry.uid = uid;
            entry.gid = gid;
        }
        let is_kept = |key: &[u8]| key.starts_with(b"user.") || key == b"security.capability";
        entry.xattrs.retain(|key, _| is_kept(key));
        let path = entry.path.clone();
        let names = confined(&path).map_err(|error| {
            Error::Refused(format!("the archive {name} has a file that {}", error.reason()))
        })?;
        let Some((&file_name, parents)) = names.split_last() else { continue };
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
                bytes += hole;
            }
            let count = tar.read_part(&mut buffer)?;
            output.write_all(&buffer[..count]).map_err(failed)?;
            bytes += count as u64;
            check_size(name, bytes, files)?;
            if bytes >= next_check {
                next_check = bytes + CHECK_BYTES;
                check_disk(&output, name)?;
            }
        }
        tree.finish_file(&output, &entry)?;
    }
    Ok(tree.finish()?)
}

fn check_size(name: &str, bytes: u64, files: u64) -> Result<(), Error> {
    if files > FILES_MAX || bytes > BYTES_MAX {
        Err(Error::Refused(format!(
            "the archive {name} has more than {BYTES_MAX} bytes or {FILES_MAX} files"
        )))
    } else {
        Ok(())
    }
}

/// Fails if the disk is nearly full. Canceling the build would not stop this blocking thread.
fn check_disk(file: &File, name: &str) -> Result<(), Error> {
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    host_check::disk::shortage(path.as_ref()).map_or(Ok(()), |what| {
        Err(Error::Refused(format!("the node's disk is too full for the archive {name}: {what}")))
    })
}
