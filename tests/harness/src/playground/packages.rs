//! The Debian packages that the playground needs on its host. `cargo xtask` installs them, but the
//! `demo` of an archive changes nothing on the host, and only names them.

use anyhow::{Result, ensure};
use test_machine::busybox;

use crate::fleet::SSH_SERVER;

/// Each package with one of its files: a program in `PATH`, or an absolute path.
const PACKAGES: [(&str, &str); 7] = [
    ("busybox-static", busybox::PROGRAM),
    ("curl", "curl"),
    ("debian-archive-keyring", "/usr/share/keyrings/debian-archive-keyring.gpg"),
    ("iproute2", "ip"),
    ("openssh-server", SSH_SERVER),
    ("openssl", "openssl"),
    ("pebble", "pebble-challtestsrv"),
];

/// Fails with the command that installs all missing packages.
pub fn check_packages() -> Result<()> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    // `join` leaves an absolute path unchanged.
    check(|file| std::env::split_paths(&path).any(|dir| dir.join(file).is_file()))
}

fn check(exists: impl Fn(&str) -> bool) -> Result<()> {
    ensure!(exists("apt-get"), "the playground needs Debian or Ubuntu: it downloads with apt-get");
    let missing = PACKAGES.iter().filter(|(_, file)| !exists(file));
    let names: Vec<&str> = missing.map(|(package, _)| *package).collect();
    ensure!(
        names.is_empty(),
        "the playground needs more packages: run `apt-get install {}`",
        names.join(" ")
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_missing_packages_are_named_at_once() {
        let error_without =
            |files: &[&str]| check(|file| !files.contains(&file)).unwrap_err().to_string();
        assert!(error_without(&["ip", SSH_SERVER]).ends_with("install iproute2 openssh-server`"));
        assert!(error_without(&["ip", "apt-get"]).contains("Debian or Ubuntu"));
        check(|_| true).unwrap();
    }
}
