//! Reads extended attributes, selects those that can move between machines, and escapes their names
//! for pax records. Also names the attribute that marks opaque directories of overlayfs.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::AsFd;

use rustix::fs::{fgetxattr, flistxattr};
use rustix::io::Errno;

/// Limit of Linux for the value of an extended attribute, and for all names of a file.
pub(crate) const XATTR_BYTES_MAX: usize = 64 << 10;
/// Precedes the name of an attribute in the key of a pax record, in Docker, GNU tar and star.
pub(crate) const RECORD_PREFIX: &[u8] = b"SCHILY.xattr.";

/// The attribute with which a directory hides the content of lower layers (kernel documentation:
/// overlayfs.rst). In a user namespace, overlayfs is mounted with the option `userxattr`.
#[must_use]
pub fn opaque_attribute() -> &'static str {
    if this_process::is_in_user_namespace() {
        "user.overlay.opaque"
    } else {
        "trusted.overlay.opaque"
    }
}

/// Whether moves and archives of volumes keep an attribute. They omit the labels of security
/// modules such as SELinux, which depend on the machine's policy. Smack has several of them.
pub(crate) fn is_portable(name: &[u8]) -> bool {
    let kept_prefixes: [&[u8]; 4] = [b"user.", b"trusted.", b"system.posix_acl_", b"security."];
    let label_names: [&[u8]; 4] = [b"selinux", b"apparmor", b"ima", b"evm"];
    let is_label = name
        .strip_prefix(b"security.")
        .is_some_and(|name| label_names.contains(&name) || name.starts_with(b"SMACK64"));
    !is_label && kept_prefixes.iter().any(|prefix| name.starts_with(prefix))
}

/// The names of a file's attributes; none if its file system does not support any.
pub(crate) fn names(file: impl AsFd) -> Result<Vec<Vec<u8>>, Errno> {
    // Most lists are short, so this saves allocating the maximum for each file.
    let mut small_buffer = [0; 1024];
    let mut large_buffer = Vec::new();
    let list = match flistxattr(&file, &mut small_buffer) {
        Ok(0) | Err(Errno::OPNOTSUPP) => return Ok(Vec::new()),
        Ok(length) => &small_buffer[..length],
        Err(Errno::RANGE) => {
            large_buffer.resize(XATTR_BYTES_MAX, 0);
            let length = flistxattr(&file, &mut large_buffer)?;
            &large_buffer[..length]
        }
        Err(errno) => return Err(errno),
    };
    let names = list.split(|byte| *byte == 0);
    Ok(names.filter(|name| !name.is_empty()).map(<[u8]>::to_vec).collect())
}

/// The value of an attribute; `None` if the file lacks it or its file system does not support it.
pub(crate) fn value(file: impl AsFd, name: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = vec![0; XATTR_BYTES_MAX];
    match fgetxattr(file, name, &mut bytes) {
        Ok(length) => {
            bytes.truncate(length);
            Ok(Some(bytes))
        }
        Err(Errno::NODATA | Errno::OPNOTSUPP) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

pub(crate) fn portable_attributes(file: impl AsFd) -> io::Result<BTreeMap<Vec<u8>, Vec<u8>>> {
    let mut attributes = BTreeMap::new();
    for name in names(&file)? {
        if is_portable(&name)
            && let Some(value) = value(&file, &name)?
        {
            attributes.insert(name, value);
        }
    }
    Ok(attributes)
}

/// Escapes an attribute name as GNU tar does, because the key of a pax record ends at a `=`.
pub(crate) fn escaped(name: &[u8]) -> Vec<u8> {
    let mut key = Vec::with_capacity(name.len());
    for &byte in name {
        match byte {
            b'%' => key.extend_from_slice(b"%25"),
            b'=' => key.extend_from_slice(b"%3D"),
            other => key.push(other),
        }
    }
    key
}

/// The reverse of [`escaped`].
pub(crate) fn unescaped(mut key: &[u8]) -> Vec<u8> {
    let mut name = Vec::with_capacity(key.len());
    loop {
        let (byte, rest) = match key {
            [b'%', b'2', b'5', rest @ ..] => (b'%', rest),
            [b'%', b'3', b'D', rest @ ..] => (b'=', rest),
            [byte, rest @ ..] => (*byte, rest),
            [] => return name,
        };
        name.push(byte);
        key = rest;
    }
}
