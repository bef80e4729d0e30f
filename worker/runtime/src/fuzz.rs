//! Parsers of files that images and users provide, for the fuzz targets.

use std::io::{Cursor, Read};

use types::seccomp::SeccompProfile;

use crate::capability::CapabilitySet;
use crate::error::Result;
use crate::{seccomp, user};

/// Resolves `USER[:GROUP]` with this content of `/etc/passwd` and `/etc/group`.
///
/// # Panics
/// If an ID is out of range, the primary group is not the first one, or the home is not absolute.
pub fn resolve_user(user_and_group: &str, passwd_file: &[u8], group_file: &[u8]) {
    let open = |path: &str| -> Result<Option<Box<dyn Read>>> {
        let file = if path == "/etc/passwd" { passwd_file } else { group_file };
        Ok(Some(Box::new(Cursor::new(file.to_vec()))))
    };
    // An additional group must never take the place of the primary one.
    let extra_groups = ["0".to_owned()];
    if let Ok(found) = user::resolve(user_and_group, &extra_groups, &open) {
        let mut ids = found.groups.iter().chain([&found.uid, &found.gid]);
        assert!(ids.all(|id| *id <= user::ID_MAX), "{found:?}");
        assert_eq!(found.groups[0], found.gid);
        assert!(found.home.starts_with('/'), "{found:?}");
    }
}

/// Compiles a seccomp profile to a BPF filter.
///
/// # Panics
/// If the kernel would reject the filter.
pub fn compile_profile(profile: &SeccompProfile) {
    if let Ok(program) = seccomp::compile_profile(profile, CapabilitySet::DEFAULT) {
        seccomp::check(&program);
    }
}
