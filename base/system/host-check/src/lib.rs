//! Checks whether this machine meets the requirements of a node. Changes nothing.

pub mod disk;
mod dns;
mod kernel;
mod ports;
#[cfg(target_os = "linux")]
mod user_namespace;

use std::path::Path;

use types::Timestamp;
use types::host_check::Finding;

pub use ports::check_ports;

/// A clock before this time was never set: 2026-01-01.
const CLOCK_MIN_SECS: u64 = 1_767_225_600;

/// Exists while `deploy/install.sh` replaces files.
const INCOMPLETE_MARKER: &str = "/usr/local/lib/swarmd/incomplete";

/// Checks the machine and the daemon's `state_dir`. Blocks for seconds if no DNS server responds.
#[must_use]
pub fn check(state_dir: &Path, now: Timestamp) -> Vec<Finding> {
    let mut findings = kernel::check();
    #[cfg(target_os = "linux")]
    findings.extend(user_namespace::check());
    findings.extend(disk::check(state_dir));
    findings.extend(check_clock(now));
    let system = rustix::system::uname();
    findings.extend(check_hostname(&system.nodename().to_string_lossy()));
    findings.extend(dns::check());
    findings.extend(check_installation(Path::new(INCOMPLETE_MARKER)));
    findings.extend(reboot_reason().map(|reason| {
        let remedy = "run `swarmctl node reboot --all --if-required`";
        Finding::warning("reboot", format!("the machine needs a reboot: {reason}"), remedy)
    }));
    findings
}

/// Whether the running program belongs to an installation, and not to a demo, a test or a user.
#[must_use]
pub fn is_installed() -> bool {
    let program = std::env::current_exe().unwrap_or_default();
    ["/usr/local/bin", "/usr/bin"].iter().any(|dir| program.parent() == Some(Path::new(dir)))
}

/// Why the machine of an installation needs a reboot, if it does.
#[must_use]
pub fn reboot_reason() -> Option<&'static str> {
    let system = rustix::system::uname();
    reboot_reason_below(Path::new("/"), &system.release().to_string_lossy())
        .filter(|_| is_installed())
}

fn reboot_reason_below(root: &Path, kernel_release: &str) -> Option<&'static str> {
    if root.join("run/reboot-required").exists() {
        return Some("an update has created /run/reboot-required");
    }
    // A container has no modules at all.
    let modules = root.join("lib/modules");
    let has_modules = modules.read_dir().is_ok_and(|mut kernels| kernels.next().is_some());
    let is_removed = has_modules && !modules.join(kernel_release).exists();
    is_removed.then_some("an update has removed the modules of the running kernel")
}

fn check_clock(now: Timestamp) -> Option<Finding> {
    let is_wrong = now < Timestamp::from_secs(CLOCK_MIN_SECS);
    is_wrong.then(|| {
        Finding::error(
            "clock",
            format!("the clock shows {now}: certificates are not valid yet"),
            "set the clock, for example with `timedatectl set-ntp true`",
        )
    })
}

fn check_hostname(name: &str) -> Option<Finding> {
    let is_default = matches!(name, "" | "(none)" | "localhost" | "localhost.localdomain");
    is_default.then(|| {
        Finding::warning(
            "hostname",
            format!("the hostname is {name:?}: commands cannot distinguish this node by name"),
            "set a unique name with `hostnamectl hostname NAME` and restart swarmd",
        )
    })
}

fn check_installation(marker: &Path) -> Option<Finding> {
    marker.exists().then(|| {
        Finding::error(
            "installation",
            "an installation or upgrade was interrupted: programs can have different versions",
            "run install.sh again",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unset_clocks_and_hostnames_are_reported() {
        assert!(check_clock(Timestamp::from_secs(CLOCK_MIN_SECS - 1)).is_some());
        assert!(check_clock(Timestamp::from_secs(CLOCK_MIN_SECS)).is_none());
        assert!(check_hostname("localhost").is_some());
        assert!(check_hostname("node-1").is_none());
    }

    #[test]
    fn updates_that_need_a_reboot_are_found() {
        for (path, is_needed) in [
            ("lib/modules", false),
            ("lib/modules/6.1", false),
            ("lib/modules/6.2", true),
            ("run/reboot-required", true),
        ] {
            let root = tempfile::tempdir().unwrap();
            std::fs::create_dir_all(root.path().join(path)).unwrap();
            assert_eq!(reboot_reason_below(root.path(), "6.1").is_some(), is_needed, "{path}");
        }
    }

    #[test]
    fn interrupted_installation_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let marker = dir.path().join("incomplete");
        assert!(check_installation(&marker).is_none());
        std::fs::write(&marker, "").unwrap();
        assert!(check_installation(&marker).is_some());
    }
}
