//! Validates the OOM score, kernel parameters, devices, cgroups and security options of containers.

use types::ContainerSpec;
use types::container_spec::{Device, SelinuxContext};

use super::{Checked, Invalid, check_each, check_range, text, valid};

/// Range of the OOM score adjustment.
const OOM_SCORES: std::ops::RangeInclusive<i128> = -1000..=1000;

/// Validates the options that only the container runtime uses. `value` parses the text of a user,
/// and `valid` and `check_each` add the field to its error.
pub(super) fn check_runtime_options(spec: &ContainerSpec) -> Checked {
    check_range("ContainerSpec.OomScoreAdj", spec.oom_score_adj, OOM_SCORES)?;
    for (name, value) in &spec.sysctls {
        let field = format!("ContainerSpec.Sysctls[{name:?}]");
        valid(&field, name.value())?;
        if value.is_empty() || value.contains(['\0', '\n']) {
            let problem = format!("{value:?} is not a valid value");
            return Err(Invalid::new(field, problem));
        }
    }
    for (index, device) in spec.devices.iter().enumerate() {
        check_device(&format!("ContainerSpec.Devices[{index}]"), device)?;
    }
    check_each("ContainerSpec.DeviceCgroupRules", &spec.device_cgroup_rules, |rule| rule.value())?;
    // As in Docker, only local containers have this option.
    if spec.privileges.writable_cgroups {
        let problem = "is not supported for services: remove the security option writable-cgroups";
        return Err(Invalid::new("ContainerSpec.Privileges.WritableCgroups", problem));
    }
    check_selinux(&spec.privileges.selinux)?;
    valid("ContainerSpec.Privileges.AppArmor.Profile", spec.privileges.apparmor.check())?;
    valid("ContainerSpec.Privileges.Seccomp.Profile", spec.privileges.seccomp.parse()).map(drop)
}

fn check_selinux(context: &SelinuxContext) -> Checked {
    let SelinuxContext { disable, user, role, kind, level } = context;
    for (name, part, punctuation) in [
        ("User", user, "_.-"),
        ("Role", role, "_.-"),
        ("Type", kind, "_.-"),
        ("Level", level, "_.-:,"),
    ] {
        let field = format!("ContainerSpec.Privileges.SELinuxContext.{name}");
        let is_allowed =
            |symbol: char| symbol.is_ascii_alphanumeric() || punctuation.contains(symbol);
        if !part.chars().all(is_allowed) {
            let problem = format!("{part:?} is not a part of an SELinux label");
            return Err(Invalid::new(field, problem));
        }
        if *disable && !part.is_empty() {
            return Err(Invalid::new(field, "a disabled label has no parts"));
        }
    }
    Ok(())
}

fn check_device(field: &str, device: &Device) -> Checked {
    let source = &device.path_on_host;
    let target = &device.path_in_container;
    text::no_nul(format!("{field}.PathOnHost"), source)?;
    text::no_nul(format!("{field}.PathInContainer"), target)?;
    if device.is_cdi() {
        if !is_cdi_name(source) {
            let problem = format!(
                "{source:?} is not a device: use an absolute path, or the name of a CDI device \
                 such as nvidia.com/gpu=0"
            );
            return Err(Invalid::new(format!("{field}.PathOnHost"), problem));
        }
        if !target.is_empty() || !device.cgroup_permissions.is_empty() {
            let problem = "a CDI device has no path and permissions in the container";
            return Err(Invalid::new(field, problem));
        }
        return Ok(());
    }
    if !target.is_empty() && (!target.starts_with('/') || target.ends_with('/')) {
        let problem = format!("{target:?} must be an absolute path of a file");
        return Err(Invalid::new(format!("{field}.PathInContainer"), problem));
    }
    valid(format!("{field}.CgroupPermissions"), device.access()).map(drop)
}

/// Whether a text has the form `vendor/class=name` of the Container Device Interface (CDI).
fn is_cdi_name(text: &str) -> bool {
    let Some((kind, name)) = text.split_once('=') else { return false };
    let Some((vendor, class)) = kind.split_once('/') else { return false };
    !vendor.is_empty() && !class.is_empty() && !name.is_empty()
}
