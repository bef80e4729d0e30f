//! Actions of the default profile, depending on the container's capabilities.

use crate::capability::CapabilitySet;

/// Condition for permitting a system call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Always,
    Never,
    /// Requires any of these capabilities.
    Needs(CapabilitySet),
    /// `socket` and `socketpair`: all address families except [`FAMILIES_REFUSED`]. `socketcall` of
    /// 32-bit programs has the family in memory, which a filter cannot access, so only AppArmor
    /// rejects these families for that call.
    Socket,
    /// `personality`: only values that do not weaken protections.
    Personality,
    /// `clone`: no new namespaces without `CAP_SYS_ADMIN`.
    Clone,
    /// `clone3`: its flags are in memory, which a filter cannot access. Without `CAP_SYS_ADMIN` it
    /// fails with `ENOSYS`, which makes C libraries fall back to `clone`.
    Clone3,
}

/// Action of the filter. A call that does not meet a condition fails with `EPERM`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Allow,
    /// Fail with this errno.
    Refuse(u16),
    /// Allow unless the low 32 bits of the first argument are one of these values.
    AllowUnlessFirstIs(&'static [u32]),
    /// Allow if the low 32 bits of the first argument are one of these values.
    AllowIfFirstIs(&'static [u32]),
    /// Allow if none of these bits is set in the first argument.
    AllowIfFirstLacks(u32),
}

/// Action for calls that the profile does not permit.
pub(super) const REFUSED: Action = Action::Refuse(libc::EPERM as u16);
/// Action for calls newer than the table of system calls, so that programs use older ones.
pub(super) const UNKNOWN: Action = Action::Refuse(libc::ENOSYS as u16);

/// The kernel's cryptography can reach the page cache of other containers (CVE-2026-31431), and
/// `AF_VSOCK` reaches the hypervisor.
const FAMILIES_REFUSED: [u32; 2] = [libc::AF_ALG as u32, libc::AF_VSOCK as u32];
const PER_LINUX: u32 = 0;
const PER_LINUX32: u32 = 0x8;
const UNAME26: u32 = 0x2_0000;
/// `u32::MAX` only queries the personality.
const PERSONALITIES: [u32; 5] = [PER_LINUX, PER_LINUX32, UNAME26, PER_LINUX32 | UNAME26, u32::MAX];
const NEW_NAMESPACE_FLAGS: u32 = (libc::CLONE_NEWNS
    | libc::CLONE_NEWCGROUP
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET) as u32;

impl Condition {
    /// Returns the action for a container with these capabilities.
    pub(super) fn action(self, capabilities: CapabilitySet) -> Action {
        let is_admin = capabilities.intersects(CapabilitySet::SYS_ADMIN);
        match self {
            Self::Always => Action::Allow,
            Self::Never => REFUSED,
            Self::Needs(required) if capabilities.intersects(required) => Action::Allow,
            Self::Needs(_) => REFUSED,
            Self::Socket => Action::AllowUnlessFirstIs(&FAMILIES_REFUSED),
            Self::Personality => Action::AllowIfFirstIs(&PERSONALITIES),
            Self::Clone | Self::Clone3 if is_admin => Action::Allow,
            Self::Clone => Action::AllowIfFirstLacks(NEW_NAMESPACE_FLAGS),
            Self::Clone3 => UNKNOWN,
        }
    }
}
