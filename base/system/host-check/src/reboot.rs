//! Finds the updates that need a reboot.
//!
//! Only changes of kernels since the last boot count. A machine that boots an older kernel on
//! purpose, or one of its provider, therefore reboots once for each update, and not forever.

use std::ops::RangeInclusive;
use std::path::Path;
use std::time::{Duration, SystemTime};

use types::Timestamp;

/// Why this machine needs a reboot, if it does.
pub(crate) fn reason() -> Option<&'static str> {
    let system = rustix::system::uname();
    let now = now();
    let since_boot = boot_time().unwrap_or(now)..=now;
    reason_below(Path::new("/"), &system.release().to_string_lossy(), &since_boot)
}

fn now() -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_nanos(Timestamp::now().0)
}

fn boot_time() -> Option<SystemTime> {
    let statistics = std::fs::read_to_string("/proc/stat").ok()?;
    let secs = statistics.lines().find_map(|line| line.strip_prefix("btime "))?.parse().ok()?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(secs))
}

fn reason_below(
    root: &Path,
    running: &str,
    since_boot: &RangeInclusive<SystemTime>,
) -> Option<&'static str> {
    if root.join("run/reboot-required").exists() {
        return Some("an update has created /run/reboot-required");
    }
    // A container, as of LXC, runs on the kernel of its host, whichever ones it has installed.
    if root.join("run/systemd/container").exists() {
        return None;
    }
    let has_changed = |path: &Path| {
        let modified = path.metadata().and_then(|metadata| metadata.modified());
        modified.is_ok_and(|time| since_boot.contains(&time))
    };
    let modules = root.join("lib/modules");
    let entries = modules.read_dir().ok()?.flatten();
    let releases: Vec<String> =
        entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    if !releases.is_empty() && !modules.join(running).exists() && has_changed(&modules) {
        return Some("an update has removed the modules of the running kernel");
    }
    // A removed package can leave its directory of modules behind, but not its image.
    let has_image = |release: &str| {
        root.join(format!("boot/vmlinuz-{release}")).exists()
            || modules.join(release).join("vmlinuz").exists()
    };
    // The files of a package have the time of its build, but the installation writes `modules.dep`.
    let is_update = |release: &String| {
        Release::parse(release).replaces(&Release::parse(running))
            && has_image(release)
            && has_changed(&modules.join(release).join("modules.dep"))
    };
    releases.iter().any(is_update).then_some("an update has installed a newer kernel")
}

/// The name of a kernel, as `uname -r` prints it.
struct Release<'a> {
    version: Vec<Part<'a>>,
    /// The variant, of which a machine can have several: `cloud-amd64` in `6.1.0-18-cloud-amd64`,
    /// or `rt` in `5.14.0-427.el9.x86_64+rt`. `None` for a bare version, which no package has.
    flavor: Option<&'a str>,
}

/// As in RPM, a number is newer than letters: `427.2.el9` follows `427.el9`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Part<'a> {
    Letters(&'a str),
    Number(u64),
}

impl<'a> Release<'a> {
    fn parse(name: &'a str) -> Self {
        let is_before_letter = |(index, _): &(usize, &str)| {
            name[index + 1..].starts_with(|next: char| next.is_ascii_alphabetic())
        };
        let dash = name.match_indices('-').find(is_before_letter);
        let (version, flavor) = match dash.or_else(|| name.match_indices('+').next()) {
            Some((index, _)) => (&name[..index], Some(&name[index + 1..])),
            None => (name, name.contains('-').then_some("")),
        };
        Self { version: parts(version), flavor }
    }

    fn replaces(&self, running: &Self) -> bool {
        (self.flavor.is_none() || self.flavor == running.flavor) && self.version > running.version
    }
}

/// The runs of digits and those of letters.
fn parts(version: &str) -> Vec<Part<'_>> {
    let mut parts = vec![];
    for mut word in version.split(|character: char| !character.is_ascii_alphanumeric()) {
        while let Some(first) = word.chars().next() {
            let end = word.find(|next: char| next.is_ascii_digit() != first.is_ascii_digit());
            let (run, rest) = word.split_at(end.unwrap_or(word.len()));
            parts.push(run.parse().map_or(Part::Letters(run), Part::Number));
            word = rest;
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_newer_kernels_of_the_same_flavor_replace_the_running_one() {
        for (running, other, expected) in [
            ("6.1.0-9-amd64", "6.1.0-18-amd64", true),
            ("6.1.0-9-amd64", "6.1.0-9-amd64", false),
            ("6.1.0-9-amd64", "6.1.0-18-cloud-amd64", false),
            ("6.1.0-9-amd64", "6.12.48+deb13-amd64", true),
            ("6.12.48+deb13-amd64", "6.12.48+deb13+1-amd64", true),
            ("6.8.0-45-generic", "6.11.0-9-generic", true),
            ("6.8.0-45-generic", "6.8.0-1016-aws", false),
            ("5.14.0-427.el9.x86_64", "5.14.0-427.2.1.el9_4.x86_64", true),
            ("5.14.0-427.el9.x86_64", "5.14.0-503.el9.x86_64+debug", false),
            ("5.14.0-427.el9.x86_64+rt", "5.14.0-503.el9.x86_64", false),
            ("6.9.12-200.fc40.x86_64", "6.10.3-200.fc41.x86_64", true),
            ("6.6.44-1-lts", "6.10.3-arch1-1", false),
            ("6.6.31+rpt-rpi-v8", "6.6.51+rpt-rpi-v8", true),
            ("6.6.31+rpt-rpi-v8", "6.6.51+rpt-rpi-2712", false),
            ("6.1.0-9-amd64", "6.2.0", true),
            ("6.1.0-9-amd64", "extramodules-", false),
        ] {
            let [old, new] = [running, other].map(Release::parse);
            assert_eq!(new.replaces(&old), expected, "{running} {other}");
            assert!(!(expected && old.replaces(&new)), "{other} {running}");
        }
    }

    #[test]
    fn updates_since_the_boot_need_a_reboot() {
        let hour = Duration::from_secs(3600);
        let now = now();
        let both = "lib/modules/6.1/modules.dep lib/modules/6.2/modules.dep";
        // The last two columns are for files that were written after the boot, and before it.
        for (files, if_new, if_old) in [
            ("etc/hostname".to_owned(), false, false),
            ("run/reboot-required".to_owned(), true, true),
            ("lib/modules/6.1/modules.dep boot/vmlinuz-6.1".to_owned(), false, false),
            ("lib/modules/6.2/modules.dep".to_owned(), true, false),
            (both.to_owned(), false, false),
            (format!("{both} boot/vmlinuz-6.2"), true, false),
            (format!("{both} lib/modules/6.2/vmlinuz"), true, false),
            (format!("{both} boot/vmlinuz-6.2 run/systemd/container"), false, false),
        ] {
            let root = tempfile::tempdir().unwrap();
            for path in files.split(' ').map(|file| root.path().join(file)) {
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, "").unwrap();
            }
            for (boot, expected) in [(now - hour, if_new), (now + hour, if_old)] {
                let reason = reason_below(root.path(), "6.1", &(boot..=boot + 2 * hour));
                assert_eq!(reason.is_some(), expected, "{files}");
            }
        }
    }
}
