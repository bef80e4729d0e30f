//! Checks whether this machine meets the requirements of a node. Changes nothing.

pub mod disk;
mod dns;
mod kernel;
mod ports;
mod reboot;
#[cfg(target_os = "linux")]
mod user_namespace;

use std::path::Path;

use types::Timestamp;
use types::finding::{Check, Finding};

pub use kernel::{is_kernel_older, missing_controllers};
pub use ports::{check_ports, check_wireguard_port};

/// A clock before this time was never set: 2026-01-01.
const CLOCK_MIN_SECS: u64 = 1_767_225_600;

/// Exists while `deploy/install.sh` replaces files.
const INCOMPLETE_MARKER: &str = "/usr/local/lib/swarmd/incomplete";

/// The state of upgrades. It does not depend on `--state-dir`, because the service file must find it
/// at a boot.
pub const UPGRADE_DIR: &str = "/var/lib/swarmd-upgrade";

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
    findings.extend(check_upgrade(Path::new(UPGRADE_DIR)).filter(|_| is_installed()));
    findings.extend(reboot_reason().map(|reason| {
        let remedy = "run `swarmctl node reboot --all --if-required`";
        Finding::warning(Check::Reboot, format!("the machine needs a reboot: {reason}"), remedy)
    }));
    findings
}

/// Reports an upgrade that was not confirmed. `deploy/upgrade.sh` writes the files in `dir`.
fn check_upgrade(dir: &Path) -> Option<Finding> {
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap_or_default();
    let outcome = match read("phase").trim() {
        "returned" => "the node has returned to its previous version",
        "failed" => "the previous version could not be installed either",
        _ => return None,
    };
    let request = read("request");
    let version = request.lines().next().unwrap_or_default();
    let problem = format!("the upgrade to {version} has failed, and {outcome}");
    let dir = dir.display();
    let remedy = format!("see {dir}/log, then repeat `swarmctl upgrade`, or remove {dir}/phase");
    Some(Finding::warning(Check::Upgrade, problem, remedy))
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
    is_installed().then(reboot::reason).flatten()
}

fn check_clock(now: Timestamp) -> Option<Finding> {
    let is_wrong = now < Timestamp::from_secs(CLOCK_MIN_SECS);
    is_wrong.then(|| {
        Finding::error(
            Check::Clock,
            format!("the clock shows {now}: certificates are not valid yet"),
            "set the clock, for example with `timedatectl set-ntp true`",
        )
    })
}

fn check_hostname(name: &str) -> Option<Finding> {
    let is_default = matches!(name, "" | "(none)" | "localhost" | "localhost.localdomain");
    is_default.then(|| {
        Finding::warning(
            Check::Hostname,
            format!("the hostname is {name:?}: commands cannot distinguish this node by name"),
            "set a unique name with `hostnamectl hostname NAME` and restart swarmd",
        )
    })
}

fn check_installation(marker: &Path) -> Option<Finding> {
    marker.exists().then(|| {
        Finding::error(
            Check::Installation,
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

    #[test]
    fn only_unconfirmed_upgrades_are_reported() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check_upgrade(dir.path()).is_none());
        std::fs::write(dir.path().join("request"), "0.4.0\n120\n").unwrap();
        for (phase, is_reported) in [("waiting", false), ("done", false), ("returned\n", true)] {
            std::fs::write(dir.path().join("phase"), phase).unwrap();
            let finding = check_upgrade(dir.path());
            assert_eq!(
                finding.is_some_and(|found| found.problem.contains("0.4.0 has")),
                is_reported
            );
        }
    }
}
