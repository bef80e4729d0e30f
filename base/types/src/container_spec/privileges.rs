//! Privileges of a container. As in Docker's JSON, a text that is not set is empty.

use serde::{Deserialize, Serialize};

use crate::seccomp::{SeccompError, SeccompProfile};

/// Longest name of an AppArmor profile.
const PROFILE_BYTES_MAX: usize = 255;

/// Privileges that the processes of a container have or may gain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Privileges {
    /// Set-user-ID programs and file capabilities have no effect.
    pub no_new_privileges: bool,
    pub seccomp: SeccompOptions,
    #[serde(rename = "AppArmor")]
    pub apparmor: AppArmorOptions,
    #[serde(rename = "SELinuxContext")]
    pub selinux: SelinuxContext,
    /// Whether the processes can change their cgroups. Only allowed for local containers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub writable_cgroups: bool,
}

/// Filter for system calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SeccompOptions {
    pub mode: SeccompMode,
    /// A [`SeccompProfile`] as JSON for the mode `custom`; otherwise empty.
    pub profile: String,
}

impl SeccompOptions {
    /// Parses the profile of the mode `custom`. Other modes give `None`, and must not have one.
    pub fn parse(&self) -> Result<Option<SeccompProfile>, SeccompError> {
        match self.mode {
            SeccompMode::Custom => self.profile.parse().map(Some),
            SeccompMode::Default | SeccompMode::Unconfined if self.profile.is_empty() => Ok(None),
            SeccompMode::Default | SeccompMode::Unconfined => Err(SeccompError::Unused),
        }
    }
}

/// The source of the seccomp profile.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SeccompMode {
    /// The profile that is built into the runtime.
    #[default]
    Default,
    /// No filter.
    Unconfined,
    /// A profile of the user.
    Custom,
}

/// The AppArmor profile that confines the processes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AppArmorOptions {
    pub mode: AppArmorMode,
    /// Name of a profile that the node has loaded; empty for the default profile.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub profile: String,
}

impl AppArmorOptions {
    /// Checks that the mode allows a profile, and that its name is safe in the command `exec NAME`,
    /// which the runtime writes to the kernel.
    pub fn check(&self) -> Result<(), String> {
        let name = &self.profile;
        if self.mode == AppArmorMode::Disabled && !name.is_empty() {
            return Err(format!("the profile {name:?} needs the mode default"));
        }
        if name.len() <= PROFILE_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic()) {
            Ok(())
        } else {
            Err(format!(
                "{name:?} is not the name of an AppArmor profile: use up to {PROFILE_BYTES_MAX} \
                 ASCII characters without spaces"
            ))
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AppArmorMode {
    /// [`AppArmorOptions::profile`], or else the default profile if the node has loaded it.
    #[default]
    Default,
    /// No profile.
    Disabled,
}

/// SELinux label of the processes. Empty parts take the default for containers from the policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SelinuxContext {
    /// Runs the processes without SELinux confinement.
    pub disable: bool,
    pub user: String,
    pub role: String,
    #[serde(rename = "Type")]
    pub kind: String,
    /// Level, such as `s0:c1,c2`. It also applies to the container's files.
    pub level: String,
}
