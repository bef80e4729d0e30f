//! Detects a node in an unprivileged container, such as one of LXC.
//!
//! The root user of such a node has its capabilities only in a user namespace. It cannot create
//! devices, raise limits or use the extended attributes `trusted.*`, and usually has 65536 IDs.

use std::sync::OnceLock;

/// Whether this process has started in a user namespace other than the host's. See [`last_id`].
#[must_use]
pub fn is_in_user_namespace() -> bool {
    last_id().is_some()
}

/// The highest group ID that the user namespace maps, which callers also use as the limit for user
/// IDs. `None` in the namespace of the host, or if `/proc` cannot be read. Only the first call of
/// this function or of [`is_in_user_namespace`] reads it, and must precede a change of the root.
pub fn last_id() -> Option<u32> {
    static LAST: OnceLock<Option<u32>> = OnceLock::new();
    *LAST.get_or_init(|| last_id_of(&std::fs::read_to_string("/proc/self/gid_map").ok()?))
}

/// Each line of an ID map has the first ID inside the namespace, the first ID outside, and the
/// length of the range. The namespace of the host maps all `u32::MAX` IDs, which gives `None`.
fn last_id_of(map: &str) -> Option<u32> {
    let last_of_range = |line: &str| {
        let mut numbers = line.split_ascii_whitespace().map(str::parse::<u32>);
        let first = numbers.next()?.ok()?;
        let _first_outside = numbers.next()?;
        let count = numbers.next()?.ok()?;
        if count == u32::MAX {
            return None;
        }
        first.checked_add(count)?.checked_sub(1)
    };
    map.lines().filter_map(last_of_range).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_user_namespaces_have_a_last_id() {
        for (map, expected) in [
            ("         0          0 4294967295\n", None),
            ("         0     100000      65536\n", Some(65535)),
            ("0 100000 44\n45 100045 65491\n44 44 1\n", Some(65535)),
            ("0 0 1\n", Some(0)),
        ] {
            assert_eq!(last_id_of(map), expected, "{map}");
        }
    }
}
