//! Group that may access the local socket.

use std::path::Path;

use anyhow::{Context as _, Result, bail};

/// The group file. The program is static and cannot use name services.
pub const GROUP_FILE: &str = "/etc/group";

/// Returns the GID of `group`, which is a name in `group_file` or is itself a GID.
pub fn gid(group: &str, group_file: &Path) -> Result<u32> {
    if let Ok(gid) = group.parse() {
        return Ok(gid);
    }
    let text = std::fs::read_to_string(group_file)
        .with_context(|| format!("--group {group}: failed to read {}", group_file.display()))?;
    for line in text.lines() {
        // A line is `NAME:PASSWORD:GID:MEMBERS`. An empty name must not match a damaged one.
        let mut fields = line.split(':');
        if !group.is_empty()
            && fields.next() == Some(group)
            && let Some(gid) = fields.nth(1).and_then(|field| field.parse().ok())
        {
            return Ok(gid);
        }
    }
    bail!(
        "--group {group}: the group does not exist in {}: create it with \
         `groupadd --system {group}`; for a group of LDAP or another directory service, pass the \
         GID that `getent group {group}` shows",
        group_file.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_are_found_by_name_and_by_number() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("group");
        std::fs::write(&file, "root:x:0:\nswarm:x:990:ann,bob\nbroken\n:x:1:\n").unwrap();
        assert_eq!(gid("swarm", &file).unwrap(), 990);
        assert_eq!(gid("42", Path::new("/nowhere")).unwrap(), 42);
        for group in ["swar", "swarm2", "ann", "broken", ""] {
            let error = gid(group, &file).unwrap_err().to_string();
            assert!(error.contains("the group does not exist"), "{error}");
            assert!(error.contains("pass the GID"), "{error}");
        }
        assert!(gid("swarm", Path::new("/nowhere")).is_err());
    }
}
