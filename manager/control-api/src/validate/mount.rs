//! Validates mounts.

use std::collections::BTreeSet;

use types::container_spec::{BindOptions, BindRecursive, Mount, MountKind, check_bind_source};

use super::{Checked, Invalid, valid, volume};

/// Maximum file mode, including set-ID and sticky bits.
const MODE_MAX: u32 = 0o7777;

pub fn mounts(field: &str, mounts: &[Mount]) -> Checked {
    let mut targets = BTreeSet::new();
    for (index, mount) in mounts.iter().enumerate() {
        let field = format!("{field}[{index}]");
        let target = valid(format!("{field}.Target"), mount.target.value())?;
        match mount.kind {
            MountKind::Bind => check_bind_mount(&field, mount)?,
            MountKind::Tmpfs => check_tmpfs(&field, mount)?,
            MountKind::Volume | MountKind::Image => {}
        }
        volume::volume_and_image(&field, mount)?;
        if !targets.insert(target) {
            return Err(Invalid::new(
                format!("{field}.Target"),
                format!("duplicate mount point \"{target}\": each target can have one mount"),
            ));
        }
    }
    Ok(())
}

fn check_bind_mount(field: &str, mount: &Mount) -> Checked {
    valid(format!("{field}.Source"), check_bind_source(&mount.source))?;
    if mount.bind.recursive == BindRecursive::Readonly && !mount.read_only {
        return Err(Invalid::new(
            format!("{field}.BindOptions.Recursive"),
            "\"readonly\" requires a read-only mount",
        ));
    }
    Ok(())
}

fn check_tmpfs(field: &str, mount: &Mount) -> Checked {
    if !mount.source.is_empty() {
        return Err(Invalid::new(
            format!("{field}.Source"),
            format!("{:?} must be empty: a tmpfs has no source", mount.source),
        ));
    }
    if mount.bind != BindOptions::default() {
        return Err(Invalid::new(format!("{field}.BindOptions"), "is not valid for a tmpfs"));
    }
    // Services must not use these options, because nodes with older daemons would ignore them.
    if let Some(option) = mount.tmpfs_options.first() {
        return Err(Invalid::new(
            format!("{field}.TmpfsOptions.Options"),
            format!("{option:?} is not supported for services: use exec or noexec"),
        ));
    }
    if mount.tmpfs_mode > MODE_MAX {
        return Err(Invalid::new(
            format!("{field}.TmpfsOptions.Mode"),
            format!(
                "{:#o} is not a valid file mode: the maximum is {MODE_MAX:#o}",
                mount.tmpfs_mode
            ),
        ));
    }
    Ok(())
}
