//! Security options of a container.

use types::container_spec::{
    AppArmorMode, AppArmorOptions, Privileges, SeccompMode, SeccompOptions, SelinuxContext,
};

use super::mount::boolean_option;

/// The option that leaves no system path masked or read-only. Only local containers accept it.
pub const UNCONFINED_PATHS: &str = "systempaths=unconfined";

/// One value of `--security-opt`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecurityOption {
    /// [`UNCONFINED_PATHS`], which `swarmctl run` and Compose files parse and apply themselves,
    /// because [`Privileges`] has no field for it. [`security_option`] refuses it.
    UnconfinedPaths,
    NoNewPrivileges(bool),
    WritableCgroups(bool),
    Seccomp(SeccompOptions),
    AppArmor(AppArmorOptions),
    /// Replaces the whole SELinux label.
    Label(SelinuxContext),
    /// Replaces a part of the SELinux label.
    LabelPart(LabelPart, String),
}

/// A part of an SELinux label.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LabelPart {
    User,
    Role,
    Type,
    Level,
}

impl SecurityOption {
    pub fn apply(self, privileges: &mut Privileges) {
        match self {
            Self::UnconfinedPaths => {}
            Self::NoNewPrivileges(is_enabled) => privileges.no_new_privileges = is_enabled,
            Self::WritableCgroups(is_enabled) => privileges.writable_cgroups = is_enabled,
            Self::Seccomp(options) => privileges.seccomp = options,
            Self::AppArmor(options) => privileges.apparmor = options,
            Self::Label(context) => privileges.selinux = context,
            Self::LabelPart(part, value) => {
                let label = &mut privileges.selinux;
                // A later part overrides an earlier `label=disable`.
                label.disable = false;
                let field = match part {
                    LabelPart::User => &mut label.user,
                    LabelPart::Role => &mut label.role,
                    LabelPart::Type => &mut label.kind,
                    LabelPart::Level => &mut label.level,
                };
                *field = value;
            }
        }
    }
}

/// Parses an option with a value after `=` or `:`, as in Docker. `read` returns the text of the
/// file with a seccomp profile.
pub fn security_option(
    text: &str,
    read: impl Fn(&str) -> Result<String, String>,
) -> Result<SecurityOption, String> {
    let (name, value) = match text.split_once(['=', ':']) {
        Some((name, value)) => (name, Some(value)),
        None => (text, None),
    };
    match (name, value) {
        ("no-new-privileges", _) => {
            boolean_option(name, value).map(SecurityOption::NoNewPrivileges)
        }
        ("writable-cgroups", _) => boolean_option(name, value).map(SecurityOption::WritableCgroups),
        ("seccomp", Some(value)) => seccomp(value, read).map(SecurityOption::Seccomp),
        ("apparmor", value) => apparmor(value.unwrap_or_default()).map(SecurityOption::AppArmor),
        ("label", value) => label(value.unwrap_or_default()),
        ("systempaths", _) => Err(format!("only `run` and `compose` accept {UNCONFINED_PATHS}")),
        _ => Err(
            "it must be no-new-privileges, seccomp=FILE, seccomp=unconfined, apparmor=PROFILE, \
             label=disable, label=type:TYPE or writable-cgroups=true"
                .to_owned(),
        ),
    }
}

fn apparmor(value: &str) -> Result<AppArmorOptions, String> {
    let mut options = AppArmorOptions::default();
    match value {
        "" => return Err("apparmor must be default, unconfined or a profile".to_owned()),
        "default" | "docker-default" => {}
        "unconfined" => options.mode = AppArmorMode::Disabled,
        profile => profile.clone_into(&mut options.profile),
    }
    options.check().map(|()| options)
}

/// Parses an option for SELinux.
fn label(text: &str) -> Result<SecurityOption, String> {
    let (part, value) = match text.split_once(':') {
        Some(("user", value)) => (LabelPart::User, value),
        Some(("role", value)) => (LabelPart::Role, value),
        Some(("type", value)) => (LabelPart::Type, value),
        Some(("level", value)) => (LabelPart::Level, value),
        None if text == "default" => return Ok(SecurityOption::Label(SelinuxContext::default())),
        None if text == "disable" => {
            let disabled = SelinuxContext { disable: true, ..SelinuxContext::default() };
            return Ok(SecurityOption::Label(disabled));
        }
        Some(_) | None => {
            return Err(
                "label must be disable, default, user:USER, role:ROLE, type:TYPE or level:LEVEL"
                    .to_owned(),
            );
        }
    };
    Ok(SecurityOption::LabelPart(part, value.to_owned()))
}

/// Parses a keyword, or else the path of a profile, whose text `read` returns.
fn seccomp(
    value: &str,
    read: impl Fn(&str) -> Result<String, String>,
) -> Result<SeccompOptions, String> {
    let without_profile = |mode| SeccompOptions { mode, profile: String::new() };
    match value {
        "unconfined" => return Ok(without_profile(SeccompMode::Unconfined)),
        "builtin" | "default" => return Ok(without_profile(SeccompMode::Default)),
        _ => {}
    }
    let text = read(value)?;
    types::text_file::check_value(&text).map_err(|problem| format!("{value}: {problem}"))?;
    let profile: serde_json::Value =
        serde_json::from_str(&text).map_err(|error| format!("{value}: {error}"))?;
    Ok(SeccompOptions {
        mode: SeccompMode::Custom,
        // Serializing the profile again removes its spaces and line breaks.
        profile: profile.to_string(),
    })
}
