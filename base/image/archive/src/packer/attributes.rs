//! Converts extended attributes to the records of pax headers, and detects opaque directories.

use std::io;
use std::os::fd::AsFd;

use crate::{Ids, xattrs};

const CAPABILITY: &[u8] = b"security.capability";

/// The records for the user attributes and capabilities of a file, without the attributes of
/// overlayfs and security labels. `ids` are those of the user namespace that owns the file.
pub(super) fn user_records(file: impl AsFd, ids: Ids) -> io::Result<Vec<u8>> {
    let mut records = Vec::new();
    for name in xattrs::names(&file)? {
        let name = name.as_slice();
        let is_user_attribute = name.starts_with(b"user.") && !name.starts_with(b"user.overlay.");
        if is_user_attribute || name == CAPABILITY {
            // If another program has just removed the attribute, it gets an empty value.
            let mut value = xattrs::value(&file, name)?.unwrap_or_default();
            if name == CAPABILITY {
                value = without_namespace(value, ids);
            }
            records.extend(record(&[xattrs::RECORD_PREFIX, name].concat(), &value));
        }
    }
    Ok(records)
}

/// Whether a directory of overlayfs hides the content of lower layers.
pub(super) fn is_opaque_directory(directory: impl AsFd) -> io::Result<bool> {
    Ok(xattrs::value(directory, xattrs::opaque_attribute().as_bytes())?
        .is_some_and(|value| value == b"y"))
}

/// The records of an exact archive: all attributes including ACLs, except for security labels.
/// Their names are escaped as by GNU tar, unlike in Docker's archives.
pub(super) fn exact_records(file: impl AsFd) -> io::Result<Vec<u8>> {
    let mut records = Vec::new();
    for (name, value) in xattrs::portable_attributes(file)? {
        let key = [xattrs::RECORD_PREFIX, xattrs::escaped(&name).as_slice()].concat();
        records.extend(record(&key, &value));
    }
    Ok(records)
}

/// Converts capabilities of version 3, which only apply to the user namespace whose root has the ID
/// `ids.first`, to the general version 2, which the kernel also shows to programs in the namespace.
fn without_namespace(mut value: Vec<u8>, ids: Ids) -> Vec<u8> {
    const VERSION_2: u8 = 2;
    const VERSION_3: u8 = 3;
    const VERSION_2_BYTES: usize = 20;
    const VERSION_OFFSET: usize = 3;
    // In `vfs_cap_data`, version 3 appends the user ID of root.
    if value.get(VERSION_OFFSET) == Some(&VERSION_3)
        && value.get(VERSION_2_BYTES..) == Some(&ids.first.to_le_bytes()[..])
    {
        value[VERSION_OFFSET] = VERSION_2;
        value.truncate(VERSION_2_BYTES);
    }
    value
}

/// A record of an extended header (POSIX, pax): its own length, a space, `key=value` and a newline.
pub(super) fn record(key: &[u8], value: &[u8]) -> Vec<u8> {
    let bytes_without_length = key.len() + value.len() + " =\n".len();
    // The length counts its own digits.
    let mut length = bytes_without_length + 1;
    while length != bytes_without_length + length.to_string().len() {
        length = bytes_without_length + length.to_string().len();
    }
    [length.to_string().as_bytes(), b" ", key, b"=", value, b"\n"].concat()
}
