//! Checks whether this machine meets the requirements of a node. Changes nothing.

pub mod disk;
mod dns;
mod kernel;
mod ports;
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
    findings.extend(user_namespace::check());
    findings.extend(disk::check(state_dir));
    findings.extend(check_clock(now));
    let system = rustix::system::uname();
    findings.extend(check_hostname(&system.nodename().to_string_lossy()));
    findings.extend(dns::check());
    findings.extend(check_installation(Path::new(INCOMPLETE_MARKER)));
    findings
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
    fn interrupted_installation_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let marker = dir.path().join("incomplete");
        assert!(check_installation(&marker).is_none());
        std::fs::write(&marker, "").unwrap();
        assert!(check_installation(&marker).is_some());
    }
}
