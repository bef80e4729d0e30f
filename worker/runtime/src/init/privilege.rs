//! Restricts a process before it executes its program: cgroup namespace, rlimits and privileges.

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit, setrlimit};
use rustix::thread::{UnshareFlags, capabilities, set_no_new_privs};
use this_process::is_in_user_namespace;
use types::container_spec::UlimitName;

use crate::capability::CapabilitySet;
use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::seccomp;
use crate::spec::{Rlimit, RuntimeSpec, Seccomp};
use crate::syscall;
use crate::user::User;

/// Maximum number of capabilities, which are bits of a 64-bit mask.
const CAPABILITIES_MAX: u32 = 64;
// Default limits for open files. Enough for servers that do not raise them themselves (nginx,
// RabbitMQ), and low enough for programs that close or count every possible descriptor.
const OPEN_FILES_SOFT: u64 = 1 << 16;
const OPEN_FILES_HARD: u64 = 1 << 20;

/// Makes the current cgroups the visible roots for the container.
pub(super) fn unshare_cgroups() -> Result<()> {
    syscall::unshare(UnshareFlags::NEWCGROUP).during(Step::EnterCgroup, "namespace")
}

/// Sets per-process limits. Must precede dropping capabilities, because raising a limit requires
/// one.
pub(super) fn set_rlimits(rlimits: &[Rlimit]) -> Result<()> {
    set_default_rlimits();
    for rlimit in rlimits {
        let invalid = |error| RuntimeError::refuse(Step::Rlimit, &rlimit.name, error);
        let resource = resource_of(rlimit.name.parse::<UlimitName>().map_err(invalid)?);
        // In a user namespace, no process can exceed the hard limit of the node.
        let ceiling = if is_in_user_namespace() { getrlimit(resource).maximum } else { None };
        // `u64::MAX` means unlimited, which rustix expresses as `None`.
        let capped = |wanted: u64| {
            let value = wanted.min(ceiling.unwrap_or(u64::MAX));
            (value != u64::MAX).then_some(value)
        };
        let subject = format!("{} to {}:{}", rlimit.name, rlimit.soft, rlimit.hard);
        set_rlimit(resource, capped(rlimit.soft), capped(rlimit.hard))
            .during(Step::Rlimit, subject)?;
    }
    Ok(())
}

/// `None` means unlimited.
fn set_rlimit(resource: Resource, soft: Option<u64>, hard: Option<u64>) -> rustix::io::Result<()> {
    setrlimit(resource, rustix::process::Rlimit { current: soft, maximum: hard })
}

/// Sets the limits that would otherwise depend on how the daemon was started. Best effort: without
/// the right to raise a limit, the inherited one stays.
fn set_default_rlimits() {
    if set_rlimit(Resource::Nofile, Some(OPEN_FILES_SOFT), Some(OPEN_FILES_HARD)).is_err() {
        let hard = getrlimit(Resource::Nofile).maximum;
        let soft = OPEN_FILES_SOFT.min(hard.unwrap_or(u64::MAX));
        let _ = set_rlimit(Resource::Nofile, Some(soft), hard);
    }
    // The kernel counts the processes of a user across all containers, so that one container could
    // keep another from forking. The cgroup is what limits a container.
    let _ = set_rlimit(Resource::Nproc, None, None);
}

fn resource_of(name: UlimitName) -> Resource {
    match name {
        UlimitName::Core => Resource::Core,
        UlimitName::Cpu => Resource::Cpu,
        UlimitName::Data => Resource::Data,
        UlimitName::Fsize => Resource::Fsize,
        UlimitName::Locks => Resource::Locks,
        UlimitName::Memlock => Resource::Memlock,
        UlimitName::Msgqueue => Resource::Msgqueue,
        UlimitName::Nice => Resource::Nice,
        UlimitName::Nofile => Resource::Nofile,
        UlimitName::Nproc => Resource::Nproc,
        UlimitName::Rss => Resource::Rss,
        UlimitName::Rtprio => Resource::Rtprio,
        UlimitName::Rttime => Resource::Rttime,
        UlimitName::Sigpending => Resource::Sigpending,
        UlimitName::Stack => Resource::Stack,
    }
}

/// Switches to the user and its capabilities, and loads the seccomp filter.
///
/// The filter is loaded first, because without `no_new_privileges` this requires `CAP_SYS_ADMIN`.
/// The default profile permits all following calls, and a custom one must do so.
pub(super) fn drop_privileges(user: &User, spec: &RuntimeSpec) -> Result<()> {
    let kept = CapabilitySet::default_with(&spec.capabilities)?;
    if spec.no_new_privileges {
        set_no_new_privs(true).during(Step::Privileges, "no_new_privs")?;
    }
    match &spec.seccomp {
        Seccomp::Default => {
            syscall::load_seccomp(&seccomp::compile(kept))
                .during(Step::Seccomp, "default profile")?;
        }
        Seccomp::Unprivileged => {
            syscall::load_seccomp(&seccomp::compile(kept.intersection(CapabilitySet::DEFAULT)))
                .during(Step::Seccomp, "default profile")?;
        }
        Seccomp::Custom(profile) => {
            syscall::load_seccomp(&seccomp::compile_profile(profile, kept)?)
                .during(Step::Seccomp, "profile")?;
        }
        Seccomp::Unconfined => {}
    }
    let last_capability = drop_bounding_set(kept)?;
    match syscall::set_groups(&user.groups) {
        // If the node's user namespace maps only group 0, it forbids all changes of the groups.
        Err(Errno::PERM) if this_process::last_id() == Some(0) => {}
        result => result.during(Step::Privileges, "groups")?,
    }
    // Changing from user 0 clears the permitted set, so the remaining one is read afterwards.
    syscall::set_ids(user.uid, user.gid)
        .during(Step::Privileges, format!("user {} group {}", user.uid, user.gid))?;
    let subject = "capabilities";
    let this_thread = None;
    let permitted = capabilities(this_thread).during(Step::Privileges, subject)?.permitted.bits();
    let known = CapabilitySet::known_to_kernel(last_capability);
    syscall::set_capabilities(kept.intersection(known).bits() & permitted)
        .during(Step::Privileges, subject)
}

/// Limits the bounding set to these capabilities. Returns the number of the kernel's last
/// capability.
fn drop_bounding_set(kept: CapabilitySet) -> Result<u32> {
    for number in 0..CAPABILITIES_MAX {
        let result = if kept.has_number(number) {
            // This only probes whether the kernel knows the capability; `EINVAL` ends the loop.
            syscall::is_in_bounding_set(number).map(drop)
        } else {
            syscall::drop_from_bounding_set(number)
        };
        match result {
            Ok(()) => {}
            Err(Errno::INVAL) => return Ok(number.saturating_sub(1)),
            Err(errno) => {
                let subject = format!("bounding capability {number}");
                return Err(RuntimeError::errno(Step::Privileges, subject, errno));
            }
        }
    }
    Ok(CAPABILITIES_MAX - 1)
}
