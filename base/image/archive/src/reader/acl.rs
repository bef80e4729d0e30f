//! Converts access control lists from the text that `tar --acls` writes to the attributes in which
//! Linux keeps them.
//!
//! The text has entries such as `user:33:rwx` or `other:r--`. The programs star and bsdtar append
//! the ID to an entry with a name: `user:www-data:rwx:33`.

/// The key of each pax record with an ACL, and the name of the extended attribute that stores it.
pub(super) const RECORDS: [(&[u8], &[u8]); 2] = [
    (b"SCHILY.acl.access", b"system.posix_acl_access"),
    (b"SCHILY.acl.default", b"system.posix_acl_default"),
];

/// `POSIX_ACL_XATTR_VERSION` of Linux.
const VERSION: u32 = 2;
/// The ID in entries for the owner, the group, the mask and others.
const NO_ID: u32 = u32::MAX;

/// Converts an ACL to the value of its attribute, or `None` for an empty list. The error continues
/// a sentence that starts with the name of the file.
pub(super) fn to_attribute(acl: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let text = String::from_utf8_lossy(acl);
    // GNU tar appends comments such as `#effective:r--`.
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let entry_texts = lines.flat_map(|line| line.split(',')).map(str::trim);
    let mut entries = entry_texts
        .filter(|entry| !entry.is_empty())
        .map(parse_entry)
        .collect::<Result<Vec<_>, _>>()?;
    if entries.is_empty() {
        return Ok(None);
    }
    // The kernel requires entries that are sorted by tag, and then by ID, as these tuples are.
    entries.sort_unstable();
    let mut value = VERSION.to_le_bytes().to_vec();
    for (tag, id, permissions) in entries {
        value.extend(tag.to_le_bytes());
        value.extend(permissions.to_le_bytes());
        value.extend(id.to_le_bytes());
    }
    Ok(Some(value))
}

/// Parses an entry such as `user:33:rwx` into its tag, ID and permission bits.
fn parse_entry(text: &str) -> Result<(u16, u32, u16), String> {
    let invalid = || format!("has the invalid entry {text:?} in its access control list");
    let fields: Vec<&str> = text.splitn(4, ':').collect();
    // Without a fourth field, the name must be the ID. The owner, mask and others have no name.
    let (kind, name, letters, id_text) = match fields[..] {
        [kind, letters] => (kind, "", letters, ""),
        [kind, name, letters] => (kind, name, letters, name),
        [kind, name, letters, id] => (kind, name, letters, id),
        _ => return Err(invalid()),
    };
    // The values are from `linux/posix_acl.h`.
    let tag = match (kind, name) {
        ("user", "") => 0x01,  // ACL_USER_OBJ
        ("user", _) => 0x02,   // ACL_USER
        ("group", "") => 0x04, // ACL_GROUP_OBJ
        ("group", _) => 0x08,  // ACL_GROUP
        ("mask", "") => 0x10,  // ACL_MASK
        ("other", "") => 0x20, // ACL_OTHER
        _ => return Err(invalid()),
    };
    // Names are never looked up: here, they can have other IDs than where the archive was written.
    let parsed_id = if name.is_empty() { Ok(NO_ID) } else { id_text.parse() };
    let id = parsed_id.map_err(|_| {
        format!(
            "has an access control list that names {name:?} without its ID: create the archive with \
             `tar --xattrs --xattrs-include='*'`"
        )
    })?;
    let permissions = letters.chars().try_fold(0, |bits, letter| match letter {
        'r' => Ok(bits | 4),
        'w' => Ok(bits | 2),
        'x' => Ok(bits | 1),
        '-' => Ok(bits),
        _ => Err(invalid()),
    })?;
    Ok((tag, id, permissions))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lists_of_gnu_tar_and_bsdtar_are_equal() {
        let of_gnu = to_attribute(
            b"user::rwx\nuser:33:rw-\t#effective:r--\ngroup::---\nmask::r--\nother::---\n",
        );
        let of_bsd =
            to_attribute(b"user::rwx,group::---,other::---,user:www-data:rw-:33,mask::r--");
        assert_eq!(of_gnu, of_bsd);
        // The version has 4 bytes and an entry 8. The second entry is tag 2, permissions 6, ID 33.
        assert_eq!(of_gnu.unwrap().unwrap()[12..20], [2, 0, 6, 0, 33, 0, 0, 0]);
        assert_eq!(to_attribute(b""), Ok(None));
    }

    #[test]
    fn names_and_damaged_entries_are_refused() {
        assert!(to_attribute(b"user:www-data:rwx").unwrap_err().contains("without its ID"));
        for text in ["user", "mask:1:r", "user::q", "owner@:r:allow", "user:1:r:2:3"] {
            assert!(to_attribute(text.as_bytes()).is_err(), "{text}");
        }
    }
}
