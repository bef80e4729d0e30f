//! Validates devices, kernel parameters, the seccomp profile and the SELinux label of a container.

use types::ContainerSpec;
use types::container_spec::{Device, SelinuxContext};

use super::{Checked, Invalid, each, text, valid};

/// Range of the OOM score adjustment.
const OOM_SCORES: std::ops::RangeInclusive<i32> = -1000..=1000;

/// Validates the options that only the container runtime uses.
pub(super) fn options(spec: &ContainerSpec) -> Checked {
    if !OOM_SCORES.contains(&spec.oom_score_adj) {
        return Err(Invalid::new(
            "ContainerSpec.OomScoreAdj",
            format!("{} is not between -1000 and 1000", spec.oom_score_adj),
        ));
    }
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
    let rules = &spec.device_cgroup_rules;
    each("ContainerSpec.DeviceCgroupRules", rules, |rule| rule.value())?;
    // Services must not use this option, because nodes with older daemons would ignore it.
    if spec.privileges.writable_cgroups {
        return Err(Invalid::new(
            "ContainerSpec.Privileges.WritableCgroups",
            "is not supported for services: remove the security option writable-cgroups",
        ));
    }
    check_selinux(&spec.privileges.selinux)?;
    let field = "ContainerSpec.Privileges.AppArmor.Profile";
    valid(field, spec.privileges.apparmor.check())?;
    let field = "ContainerSpec.Privileges.Seccomp.Profile";
    valid(field, spec.privileges.seccomp.parse()).map(drop)
}

fn check_selinux(context: &SelinuxContext) -> Checked {
    let SelinuxContext { disable, user, role, kind, level } = context;
    for (field, part, separators) in [
        ("User", user, "_.-"),
        ("Role", role, "_.-"),
        ("Type", kind, "_.-"),
        ("Level", level, "_.-:,"),
    ] {
        let field = format!("ContainerSpec.Privileges.SELinuxContext.{field}");
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || separators.contains(c);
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
    // The Container Device Interface (CDI) names a device as `vendor/class=name`.
    if device.is_cdi() {
        let parts = source.split_once('=').and_then(|(kind, name)| {
            let (vendor, class) = kind.split_once('/')?;
            Some([vendor, class, name])
        });
        if parts.is_none_or(|parts| parts.iter().any(|part| part.is_empty())) {
            let problem = format!(
                "{source:?} is not a device: use an absolute path, or the name of a CDI device such as \
                 nvidia.com/gpu=0"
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
