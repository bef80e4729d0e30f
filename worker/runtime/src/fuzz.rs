//! Parsers of files that images and users provide, for the fuzz targets.

use std::io::{Cursor, Read};

use types::seccomp::SeccompProfile;

use crate::capability::CapabilitySet;
use crate::error::Result;
use crate::{seccomp, user};

/// Resolves a user with this content of `/etc/passwd` and `/etc/group`.
///
/// # Panics
/// If an ID is out of range, the primary group is not the first one, or the home is not absolute.
pub fn resolve_user(name: &str, passwd: &[u8], group: &[u8]) {
    let open = |path: &str| -> Result<Option<Box<dyn Read>>> {
        let file = if path == "/etc/passwd" { passwd } else { group };
        Ok(Some(Box::new(Cursor::new(file.to_vec()))))
    };
    let extra_groups = ["0".to_owned()];
    if let Ok(found) = user::resolve(name, &extra_groups, &open) {
        let ids = found.groups.iter().chain([&found.uid, &found.gid]);
        assert!(ids.max() <= Some(&user::ID_MAX), "{found:?}");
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
