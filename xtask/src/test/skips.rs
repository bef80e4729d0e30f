//! The reasons for which CI may skip a test. Any other skip fails the run.
//!
//! A reason belongs here if the kernel or the hardware lacks a feature, and the test finds that out
//! without the product. Otherwise, a fault of the product could turn its own test off.

/// A test may append details to these, after a colon.
const PERMITTED: &[&str] = &[
    // The kernel and the hardware.
    "no user namespaces",
    "the kernel is older than 5.18",
    "the stored images need x86-64",
    "this machine has no IDs for its system and hardware",
    // Networks.
    "needs IPv6",
    "the kernel has no BPF for traffic control",
    "this kernel does not have SCTP",
    // Security modules.
    "the AppArmor profile swarmd-container is not loaded",
    "the file system stores no labels",
    "the kernel has no SELinux policy",
    // Control groups.
    "no cgroup controller",
    "no cgroups are mounted",
    "the comparison requires cgroup version 1",
    // Devices and file systems.
    "FUSE is not available",
    "a file system cannot be mounted here",
    "cannot create a whiteout",
    "cannot set capabilities",
    "failed to take a lease on a temporary file",
    "files cannot be made immutable here",
    "needs loop devices",
    "needs overlayfs",
    "no /dev/loop0",
    "no loop device",
    "the kernel has no FUSE",
    "the kernel has no project quotas",
    "the mounts are not possible here",
];

pub(super) fn is_permitted(reason: &str) -> bool {
    let without_details = reason.split_once(": ").map_or(reason, |(start, _)| start);
    // Some tests put their name before the reason.
    PERMITTED.iter().any(|permitted| without_details.ends_with(permitted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_reasons_are_permitted() {
        for (reason, expected) in [
            ("the kernel has no FUSE", true),
            ("layers needs overlayfs: No such device", true),
            ("needs root", false),
            ("cannot install restic: needs IPv6", false),
            ("", false),
        ] {
            assert_eq!(is_permitted(reason), expected, "{reason}");
        }
    }
}
