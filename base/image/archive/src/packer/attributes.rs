//! Converts the extended attributes of files to the records of pax headers.

use std::io;
use std::os::fd::AsFd;

use crate::{Ids, xattrs};

const CAPABILITY: &[u8] = b"security.capability";

/// The records for the user attributes and capabilities of a file. The attributes of overlayfs and
/// the labels of security modules such as SELinux are omitted.
pub(super) fn attributes(file: impl AsFd, ids: Ids) -> io::Result<Vec<u8>> {
    let mut records = Vec::new();
    for name in xattrs::names(&file)? {
        let name = name.as_slice();
        let is_user_attribute = name.starts_with(b"user.") && !name.starts_with(b"user.overlay.");
        if is_user_attribute || name == CAPABILITY {
            // Another program may have removed the attribute since the names were read.
            let mut value = xattrs::value(&file, name)?.unwrap_or_default();
            if name == CAPABILITY {
                value = without_namespace(value, ids);
            }
            records.extend(record(&[b"SCHILY.xattr.", name].concat(), &value));
        }
    }
    Ok(records)
}

/// Whether a directory of overlayfs hides the content of lower layers.
pub(super) fn is_opaque(directory: impl AsFd) -> io::Result<bool> {
    Ok(xattrs::value(directory, xattrs::opaque_attribute().as_bytes())?
        .is_some_and(|value| value == b"y"))
}

/// The records for all attributes of a file, including its ACLs, except for security labels.
pub(super) fn exact_attributes(file: impl AsFd) -> io::Result<Vec<u8>> {
    let mut records = Vec::new();
    for (name, value) in xattrs::of_file(file)? {
        let name = xattrs::escaped(&name);
        records.extend(record(&[b"SCHILY.xattr.", name.as_slice()].concat(), &value));
    }
    Ok(records)
}

/// Converts capabilities of version 3, which only apply to the user namespace whose root has the ID
/// `ids.first`, to version 2, which applies everywhere. The namespace itself sees them that way.
fn without_namespace(mut value: Vec<u8>, ids: Ids) -> Vec<u8> {
    const VERSION_2: u8 = 2;
    const VERSION_3: u8 = 3;
    const VERSION_2_BYTES: usize = 20;
    // In `vfs_cap_data`, byte 3 is the version, and version 3 appends the user ID of root.
    if value.get(3) == Some(&VERSION_3)
        && value.get(VERSION_2_BYTES..) == Some(&ids.first.to_le_bytes()[..])
    {
        value[3] = VERSION_2;
        value.truncate(VERSION_2_BYTES);
    }
    value
}

/// A record of an extended header (POSIX, pax): its own length, a space, `key=value` and a newline.
pub(super) fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let rest = key.len() + value.len() + " =\n".len();
    // The length counts its own digits.
    let mut length = rest + 1;
    while length != rest + length.to_string().len() {
        length = rest + length.to_string().len();
    }
    [length.to_string().as_bytes(), b" ", key, b"=", value, b"\n"].concat()
}
