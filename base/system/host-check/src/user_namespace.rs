//! Limits of a node in an unprivileged container, such as one of LXC.

use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use types::finding::{Check, Finding};

/// The oldest kernel on which containers start in a user namespace, as major and minor version.
const KERNEL_MIN: (u32, u32) = (5, 12);

/// Finds nothing outside of a user namespace. Inside, it always warns about the limits.
pub(crate) fn check() -> Vec<Finding> {
    let Some(last_id) = this_process::last_id() else { return Vec::new() };
    let mut findings = vec![Finding::warning(
        Check::UserNamespace,
        format!(
            "this node runs in a user namespace: containers cannot use IDs above {last_id}, devices that \
             the node lacks, NFS or disks as volumes, storage quotas, or higher limits than the node"
        ),
        "use a virtual machine for containers that need these",
    )];
    let system = rustix::system::uname();
    if crate::kernel::is_older(&system.release().to_string_lossy(), KERNEL_MIN) {
        findings.push(Finding::error(
            Check::UserNamespace,
            "containers cannot start: in a user namespace, they need Linux 5.12",
            "install a newer kernel on the host",
        ));
    }
    // For other users, these attempts can fail although the daemon, which runs as root, succeeds.
    // Each has one usual cause, which the remedy names, so the error itself is not shown.
    let is_root = rustix::process::geteuid().is_root();
    if is_root && try_create_procfs().is_err() {
        findings.push(Finding::error(
            Check::UserNamespace,
            "containers cannot start: this node may not mount a procfs",
            "enable nesting: `pct set ID --features nesting=1` in Proxmox, or `lxc.include = \
             /usr/share/lxc/config/nesting.conf` in LXC",
        ));
    }
    if is_root && std::fs::File::open("/dev/net/tun").is_err() {
        findings.push(Finding::warning(
            Check::UserNamespace,
            "/dev/net/tun is not available: tasks on encrypted networks cannot start on this node",
            "pass the device to this container, with `pct set ID --dev0 /dev/net/tun` in Proxmox",
        ));
    }
    findings
}

/// Creates a procfs as each container does, without attaching it.
fn try_create_procfs() -> rustix::io::Result<()> {
    let context = fsopen("proc", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    fsmount(&context, FsMountFlags::FSMOUNT_CLOEXEC, MountAttrFlags::empty()).map(drop)
}
