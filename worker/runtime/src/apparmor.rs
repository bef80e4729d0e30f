//! AppArmor profile of the containers' programs.
//!
//! Installation loads the profile (`deploy/apparmor/swarmd-container`), because only
//! `apparmor_parser` can compile it. Without the profile, containers run without AppArmor.

use rustix::fs::{CWD, Mode, OFlags, openat};
use rustix::io::Errno;

use crate::error::{ErrorContext, Result, RuntimeError, Step};
use crate::spec::RuntimeSpec;

/// The profile of containers whose spec names no other.
const PROFILE: &str = "swarmd-container";

/// Selects the profile for the next `execve`. Exists also on kernels where AppArmor is disabled.
const ON_EXEC: &str = "/proc/self/attr/apparmor/exec";

/// Confines the program that this process or its child executes next. Must be called before this
/// process enters the container, whose `/proc` can be manipulated (CVE-2019-16884).
pub(crate) fn confine_next_program(spec: &RuntimeSpec) -> Result<()> {
    let custom_profile = &spec.apparmor_profile;
    if !custom_profile.is_empty() {
        let subject = format!("with AppArmor profile {custom_profile}");
        let reason = match change_on_exec(custom_profile) {
            Err(Errno::NOENT | Errno::INVAL) if !is_enabled() => "this node has no AppArmor",
            Err(Errno::NOENT) => "it is not loaded on this node: run `apparmor_parser -r FILE`",
            changed => return changed.during(Step::Privileges, subject),
        };
        return Err(RuntimeError::refuse(Step::Privileges, subject, reason));
    }
    if spec.without_apparmor {
        return Ok(());
    }
    match change_on_exec(PROFILE) {
        // The default profile is optional: AppArmor is missing or disabled, the profile is not
        // loaded, or the daemon itself is confined, and its containers inherit its profile.
        Err(Errno::NOENT | Errno::INVAL | Errno::ACCESS | Errno::PERM) => Ok(()),
        result => result.during(Step::Privileges, format!("AppArmor profile {PROFILE}")),
    }
}

fn change_on_exec(profile: &str) -> rustix::io::Result<()> {
    let flags = OFlags::WRONLY | OFlags::CLOEXEC;
    let file = openat(CWD, ON_EXEC, flags, Mode::empty())?;
    rustix::io::write(&file, format!("exec {profile}").as_bytes()).map(drop)
}

/// Whether containers run without the profile although the kernel supports it.
pub(crate) fn is_profile_missing() -> bool {
    // The list is only readable for root, and contains lines such as `name (enforce)`.
    let Ok(profiles) = std::fs::read_to_string("/sys/kernel/security/apparmor/profiles") else {
        return false;
    };
    let mut names = profiles.lines().filter_map(|line| line.split(' ').next());
    is_enabled() && !names.any(|name| name == PROFILE)
}

fn is_enabled() -> bool {
    let enabled = std::fs::read_to_string("/sys/module/apparmor/parameters/enabled");
    enabled.is_ok_and(|text| text.trim() == "Y")
}
