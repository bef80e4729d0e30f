//! Validates mounts.

use std::collections::BTreeSet;

use types::TaskSpec;
use types::container_spec::{BindOptions, BindRecursive, Mount, MountKind, check_bind_source};

use super::{Checked, Invalid, valid, volume};

/// Maximum file mode, including set-ID and sticky bits.
const MODE_MAX: u32 = 0o7777;

/// Validates a list of mounts. `list_field` is the path of the list in error messages.
pub fn mounts(list_field: &str, mounts: &[Mount]) -> Checked {
    let mut targets = BTreeSet::new();
    for (index, mount) in mounts.iter().enumerate() {
        let field = format!("{list_field}[{index}]");
        let target = valid(format!("{field}.Target"), mount.target.value())?;
        match mount.kind {
            MountKind::Bind => check_bind_mount(&field, mount)?,
            MountKind::Tmpfs => check_tmpfs(&field, mount)?,
            MountKind::Volume | MountKind::Image => {}
        }
        // This runs for every type, because it also rejects options that belong to another one.
        volume::check_options_of_type(&field, mount)?;
        if !targets.insert(target) {
            return Err(Invalid::new(
                format!("{field}.Target"),
                format!("duplicate mount point \"{target}\": each target can have one mount"),
            ));
        }
    }
    Ok(())
}

/// Docker's services lack the further options of a tmpfs, so only tasks with Compose's
/// rules can have them. `exec` and `noexec` are stored apart.
pub(super) fn check_tmpfs_options(task: &TaskSpec) -> Checked {
    for (index, mount) in task.container.mounts.iter().enumerate() {
        for option in &mount.tmpfs_options {
            let field = format!("ContainerSpec.Mounts[{index}].TmpfsOptions.Options");
            if !task.rules().allows_tmpfs_options() {
                let problem =
                    format!("{option:?} is not supported for services: use exec or noexec");
                return Err(Invalid::new(field, problem));
            }
            super::text::no_nul(field, option)?;
        }
    }
    Ok(())
}

fn check_bind_mount(field: &str, mount: &Mount) -> Checked {
    valid(format!("{field}.Source"), check_bind_source(&mount.source))?;
    if mount.bind.recursive == BindRecursive::Readonly && !mount.read_only {
        let problem = "\"readonly\" requires a read-only mount";
        return Err(Invalid::new(format!("{field}.BindOptions.Recursive"), problem));
    }
    Ok(())
}

fn check_tmpfs(field: &str, mount: &Mount) -> Checked {
    if !mount.source.is_empty() {
        let problem = format!("{:?} must be empty: a tmpfs has no source", mount.source);
        return Err(Invalid::new(format!("{field}.Source"), problem));
    }
    if mount.bind != BindOptions::default() {
        return Err(Invalid::new(format!("{field}.BindOptions"), "is not valid for a tmpfs"));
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
