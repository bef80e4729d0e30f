//! AppArmor profile of the containers' programs.
//!
//! Installation loads the profile (`deploy/apparmor/swarmd-container`), because only
//! `apparmor_parser` can compile it. Without the profile, containers run without AppArmor.

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::Errno;

use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::RuntimeSpec;

/// The profile of containers whose spec names no other.
const DEFAULT_PROFILE: &str = "swarmd-container";

/// Selects the profile for the next `execve`. With AppArmor disabled, writes fail with `EINVAL`.
const NEXT_PROFILE_FILE: &str = "/proc/self/attr/apparmor/exec";

/// Confines the program that this process or its child executes next. Must be called before this
/// process enters the container, whose `/proc` can be manipulated (CVE-2019-16884).
pub(crate) fn confine_next_program(spec: &RuntimeSpec) -> Result<()> {
    if !spec.apparmor_profile.is_empty() {
        return confine_with_custom_profile(&spec.apparmor_profile);
    }
    if spec.without_apparmor {
        return Ok(());
    }
    match change_on_exec(DEFAULT_PROFILE) {
        // The default profile is optional. It can be missing (`NOENT`), AppArmor disabled
        // (`INVAL`), or the daemon confined (`ACCESS`, `PERM`): containers then inherit that.
        Err(Errno::NOENT | Errno::INVAL | Errno::ACCESS | Errno::PERM) => Ok(()),
        result => result.during(Step::Privileges, format!("AppArmor profile {DEFAULT_PROFILE}")),
    }
}

fn confine_with_custom_profile(profile: &str) -> Result<()> {
    // The message of an error starts with "drop privileges", which this subject continues.
    let subject = format!("with AppArmor profile {profile}");
    let refuse = |reason: &str| Err(RuntimeError::refuse(Step::Privileges, &subject, reason));
    match change_on_exec(profile) {
        Err(Errno::NOENT | Errno::INVAL) if !is_enabled() => refuse("this node has no AppArmor"),
        Err(Errno::NOENT) => refuse("it is not loaded on this node: run `apparmor_parser -r FILE`"),
        result => result.during(Step::Privileges, &subject),
    }
}

fn change_on_exec(profile: &str) -> rustix::io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CLOEXEC;
    let file = openat(CWD, NEXT_PROFILE_FILE, flags, Mode::empty())?;
    rustix::io::write(&file, format!("exec {profile}").as_bytes()).map(drop)
}

/// Whether the default profile is known to be missing although the kernel supports AppArmor.
pub(crate) fn is_profile_missing() -> bool {
    // The list has lines such as `name (enforce)`. Only root can read it; others cannot tell.
    let Ok(profiles) = std::fs::read_to_string("/sys/kernel/security/apparmor/profiles") else {
        return false;
    };
    let mut names = profiles.lines().filter_map(|line| line.split(' ').next());
    is_enabled() && !names.any(|name| name == DEFAULT_PROFILE)
}

fn is_enabled() -> bool {
    let enabled = std::fs::read_to_string("/sys/module/apparmor/parameters/enabled");
    enabled.is_ok_and(|text| text.trim() == "Y")
}
