//! Drops privileges before the container's program starts.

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

/// Makes the current cgroups the visible roots for the container.
pub(super) fn new_cgroup_namespace() -> Result<()> {
    syscall::unshare(UnshareFlags::NEWCGROUP).during(Step::EnterCgroup, "namespace")
}

/// Default soft and hard limit for open files. Enough for servers that do not raise it themselves
/// (nginx, RabbitMQ), and low enough for programs that close or count every possible descriptor.
const OPEN_FILES: (u64, u64) = (1 << 16, 1 << 20);

/// Sets per-process limits. Must precede dropping capabilities, because raising a limit requires
/// one.
pub(super) fn set_rlimits(rlimits: &[Rlimit]) -> Result<()> {
    set_default_rlimits();
    for rlimit in rlimits {
        let invalid = |error| RuntimeError::refuse(Step::Rlimit, &rlimit.name, error);
        let name = rlimit.name.parse::<UlimitName>().map_err(invalid)?;
        // In a user namespace, no process can exceed the hard limit of the node.
        let inherited = getrlimit(resource(name)).maximum;
        let ceiling = if is_in_user_namespace() { inherited } else { None };
        // `u64::MAX` means unlimited, which rustix expresses as `None`.
        let capped = |limit: u64| {
            let limit = ceiling.map_or(limit, |ceiling| limit.min(ceiling));
            if limit == u64::MAX { None } else { Some(limit) }
        };
        let limit =
            rustix::process::Rlimit { current: capped(rlimit.soft), maximum: capped(rlimit.hard) };
        let subject = || format!("{} to {}:{}", rlimit.name, rlimit.soft, rlimit.hard);
        setrlimit(resource(name), limit).during(Step::Rlimit, subject())?;
    }
    Ok(())
}

/// Sets the limits that would otherwise depend on how the daemon was started. Best effort: without
/// the right to raise a limit, the inherited one stays.
fn set_default_rlimits() {
    let limit = |current, maximum| rustix::process::Rlimit { current, maximum };
    let (soft, hard) = OPEN_FILES;
    if setrlimit(Resource::Nofile, limit(Some(soft), Some(hard))).is_err() {
        let inherited = getrlimit(Resource::Nofile).maximum;
        let soft = inherited.map_or(soft, |hard| hard.min(soft));
        let _ = setrlimit(Resource::Nofile, limit(Some(soft), inherited));
    }
    // The kernel counts the processes of a user across all containers, so that one container could
    // keep another from forking. The cgroup is what limits a container.
    let _ = setrlimit(Resource::Nproc, limit(None, None));
}

fn resource(name: UlimitName) -> Resource {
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
pub(super) fn drop_to(user: &User, spec: &RuntimeSpec) -> Result<()> {
    let keep = CapabilitySet::with_changes(&spec.capabilities)?;
    if spec.no_new_privileges {
        set_no_new_privs(true).during(Step::Privileges, "no_new_privs")?;
    }
    match &spec.seccomp {
        Seccomp::Default => {
            syscall::load_seccomp(&seccomp::compile(keep))
                .during(Step::Seccomp, "default profile")?;
        }
        Seccomp::Custom(profile) => {
            syscall::load_seccomp(&seccomp::compile_profile(profile, keep)?)
                .during(Step::Seccomp, "profile")?;
        }
        Seccomp::Unconfined => {}
    }
    let last_capability = drop_bounding_set(keep)?;
    match syscall::set_groups(&user.groups) {
        // If the node's user namespace maps only group 0, it forbids all changes of the groups.
        Err(Errno::PERM) if this_process::last_id() == Some(0) => {}
        set => set.during(Step::Privileges, "groups")?,
    }
    // Changing from user 0 clears the effective and permitted sets.
    syscall::set_ids(user.uid, user.gid)
        .during(Step::Privileges, format!("user {} group {}", user.uid, user.gid))?;
    let subject = "capabilities";
    let permitted = capabilities(None).during(Step::Privileges, subject)?.permitted.bits();
    let mask = keep.intersection(CapabilitySet::known_to(last_capability)).bits() & permitted;
    // The sets are effective, permitted and inheritable. The last one is always empty
    // (CVE-2022-24769, CVE-2022-29162).
    syscall::set_capabilities(mask, mask, 0).during(Step::Privileges, subject)
}

/// Limits the bounding set to these capabilities. Returns the number of the kernel's last
/// capability.
fn drop_bounding_set(keep: CapabilitySet) -> Result<u32> {
    for number in 0..CAPABILITIES_MAX {
        let result = if keep.has(number) {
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
