//! Prepares the process before it loads any secrets: drops privileges, and sets the umask, resource
//! limits, OOM score and panic hook.
//!
//! Containers and their parent processes, the shims, inherit the capability bounding set and
//! `no_new_privs`, so both stay unchanged. A shim runs as root, and so regains that set at `exec`.

use std::panic::PanicHookInfo;

use rustix::fs::Mode;
use rustix::process::{
    DumpableBehavior, Resource, Rlimit, getrlimit, set_dumpable_behavior, setrlimit, umask,
};
use rustix::thread::{CapabilitySet, CapabilitySets, capabilities, set_capabilities};

/// Capabilities that the daemon never needs, in the kernel's order.
const UNNEEDED: CapabilitySet = CapabilitySet::LINUX_IMMUTABLE
    .union(CapabilitySet::IPC_OWNER)
    .union(CapabilitySet::SYS_MODULE)
    .union(CapabilitySet::SYS_RAWIO)
    .union(CapabilitySet::SYS_PACCT)
    .union(CapabilitySet::SYS_BOOT)
    .union(CapabilitySet::SYS_TIME)
    .union(CapabilitySet::SYS_TTY_CONFIG)
    .union(CapabilitySet::LEASE)
    .union(CapabilitySet::AUDIT_WRITE)
    .union(CapabilitySet::AUDIT_CONTROL)
    .union(CapabilitySet::MAC_OVERRIDE)
    .union(CapabilitySet::MAC_ADMIN)
    .union(CapabilitySet::SYSLOG)
    .union(CapabilitySet::WAKE_ALARM)
    .union(CapabilitySet::BLOCK_SUSPEND)
    .union(CapabilitySet::AUDIT_READ);

/// Size to which the kernel's table of descriptors is grown at the start.
const DESCRIPTORS_PREPARED: i32 = 4096;

const OOM_SCORE_FILE: &str = "/proc/self/oom_score_adj";
/// From -1000 (never killed) to 1000 (killed first). With this score, which the systemd unit sets
/// too, the OOM killer takes containers before the daemon, and the daemon before shims.
const OOM_SCORE_ADJ: i32 = -500;

/// Hardens this process. Must be called while it has one thread, because capabilities are set per
/// thread. Returns errors for the log, which does not exist yet.
#[must_use]
pub fn harden() -> Vec<String> {
    std::panic::set_hook(Box::new(log_panic));
    let mut failures = vec![];
    let mut record_error = |what: &str, result: rustix::io::Result<()>| {
        if let Err(errno) = result {
            failures.push(format!("{what}: {errno}"));
        }
    };
    // Files without an explicit mode are private to the daemon.
    umask(Mode::from_raw_mode(0o077));
    record_error("disable core dumps", forbid_core_dumps());
    record_error(
        "hide memory from other users",
        set_dumpable_behavior(DumpableBehavior::NotDumpable),
    );
    record_error("raise the open file limit", raise_open_files());
    record_error("lower the OOM score", lower_oom_score());
    record_error("drop capabilities", drop_capabilities());
    failures
}

/// Raises the soft limit of open files to the hard limit, because every connection, container and
/// network needs descriptors. Containers have limits of their own.
fn raise_open_files() -> rustix::io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Nofile);
    let limit = Rlimit { current: maximum, maximum };
    setrlimit(Resource::Nofile, limit)?;
    // Opening a high descriptor grows the descriptor table now. Once the process has several
    // threads, each growth stops them for up to 100 ms. A failure here only costs that time.
    drop(rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), DESCRIPTORS_PREPARED - 1));
    Ok(())
}

/// Makes the OOM killer prefer containers, which set their own score. Keeps a lower score.
fn lower_oom_score() -> rustix::io::Result<()> {
    let lower = || -> std::io::Result<()> {
        let text = std::fs::read_to_string(OOM_SCORE_FILE)?;
        if text.trim().parse().is_ok_and(|score: i32| score > OOM_SCORE_ADJ) {
            std::fs::write(OOM_SCORE_FILE, OOM_SCORE_ADJ.to_string())?;
        }
        Ok(())
    };
    lower()
        .map_err(|error| rustix::io::Errno::from_io_error(&error).unwrap_or(rustix::io::Errno::IO))
}

/// Sets only the soft limit, because containers inherit the hard one and may enable core dumps.
fn forbid_core_dumps() -> rustix::io::Result<()> {
    let Rlimit { maximum, .. } = getrlimit(Resource::Core);
    let limit = Rlimit { current: Some(0), maximum };
    setrlimit(Resource::Core, limit)
}

fn drop_capabilities() -> rustix::io::Result<()> {
    let this_thread = None;
    let current = capabilities(this_thread)?;
    let reduced = CapabilitySets {
        effective: current.effective - UNNEEDED,
        permitted: current.permitted - UNNEEDED,
        // Programs that run as root get their capabilities without this set.
        inheritable: CapabilitySet::empty(),
    };
    set_capabilities(this_thread, reduced)
}

/// Logs the location of a panic without its message, which may contain a secret.
fn log_panic(panic: &PanicHookInfo<'_>) {
    let location =
        panic.location().map_or_else(|| "an unknown location".to_owned(), ToString::to_string);
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("without a name");
    tracing::error!(location, thread = name, "thread panicked (message redacted)");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn required_capabilities_are_kept() {
        for needed in [
            CapabilitySet::SYS_ADMIN,
            CapabilitySet::NET_ADMIN,
            CapabilitySet::SYS_PTRACE,
            CapabilitySet::MKNOD,
            CapabilitySet::SETFCAP,
            CapabilitySet::DAC_OVERRIDE,
            CapabilitySet::KILL,
        ] {
            assert!(!UNNEEDED.intersects(needed), "{needed:?}");
        }
        assert!(UNNEEDED.contains(CapabilitySet::SYS_MODULE | CapabilitySet::SYS_BOOT));
    }
}
