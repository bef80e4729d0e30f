//! Validates mounts of volumes and images.

use types::container_spec::{Mount, MountKind};
use types::image::ImageName;
use types::volume::{ImageOptions, VolumeOptions, WRITERS_LABEL, is_valid_volume_name};

use super::{Checked, Invalid, labels, text, valid};

/// Rejects the options of other types of mounts, and validates those of volumes and images.
pub(super) fn check_options_of_type(field: &str, mount: &Mount) -> Checked {
    let has_tmpfs_options =
        mount.tmpfs_size_bytes != 0 || mount.tmpfs_mode != 0 || !mount.tmpfs_options.is_empty();
    for (name, required_kind, is_set) in [
        ("VolumeOptions", MountKind::Volume, mount.volume != VolumeOptions::default()),
        ("ImageOptions", MountKind::Image, mount.image != ImageOptions::default()),
        ("TmpfsOptions", MountKind::Tmpfs, has_tmpfs_options),
    ] {
        if is_set && mount.kind != required_kind {
            let problem = format!("is not valid for a mount of type {}", mount.kind);
            return Err(Invalid::new(format!("{field}.{name}"), problem));
        }
    }
    match mount.kind {
        MountKind::Volume => check_volume(field, mount),
        MountKind::Image => {
            valid(format!("{field}.Source"), mount.source.parse::<ImageName>())?;
            check_subpath(&format!("{field}.ImageOptions.Subpath"), &mount.image.subpath)
        }
        MountKind::Bind | MountKind::Tmpfs => Ok(()),
    }
}

fn check_volume(field: &str, mount: &Mount) -> Checked {
    let Mount { source, volume, .. } = mount;
    // A name with placeholders, such as `{{.Task.Slot}}`, is validated by the node that expands it.
    let is_template = source.contains("{{") && !source.contains(['\0', '/']);
    if !source.is_empty() && !is_template && !is_valid_volume_name(source) {
        let remedy = if source.starts_with('/') {
            "use the type bind to mount a path of the node"
        } else {
            "only [a-zA-Z0-9][a-zA-Z0-9_.-]* is allowed"
        };
        let problem = format!("{source:?} is not a valid volume name: {remedy}");
        return Err(Invalid::new(format!("{field}.Source"), problem));
    }
    let options = format!("{field}.VolumeOptions");
    labels(&format!("{options}.Labels"), &volume.labels)?;
    if let Some(value) = volume.labels.get(WRITERS_LABEL)
        && !matches!(value.as_str(), "" | "one" | "many")
    {
        let problem = format!("{value:?} is not valid: it must be one or many");
        return Err(Invalid::new(format!("{options}.Labels[{WRITERS_LABEL:?}]"), problem));
    }
    labels(&format!("{options}.DriverConfig.Options"), &volume.driver_config.options)?;
    valid(format!("{options}.DriverConfig"), volume.driver_config.check())?;
    if source.is_empty() && !volume.driver_config.is_local() {
        let problem = format!("the driver {:?} needs a volume name", volume.driver_config.name);
        return Err(Invalid::new(format!("{field}.Source"), problem));
    }
    if source.is_empty() && !volume.subpath.is_empty() {
        let problem = "is not valid for a volume without a name, which is always new";
        return Err(Invalid::new(format!("{options}.Subpath"), problem));
    }
    check_subpath(&format!("{options}.Subpath"), &volume.subpath)
}

fn check_subpath(field: &str, path: &str) -> Checked {
    if path.starts_with('/') || path.split('/').any(|part| part == "..") {
        let problem = format!("{path:?} must be a relative path without \"..\"");
        return Err(Invalid::new(field, problem));
    }
    text::no_nul(field, path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mount(kind: MountKind, source: &str, subpath: &str) -> Mount {
        let volume = VolumeOptions { subpath: subpath.into(), ..VolumeOptions::default() };
        Mount { kind, source: source.into(), target: "/data".into(), volume, ..Mount::default() }
    }

    fn volume_with_driver(source: &str, driver: &str, options: &[(&str, &str)]) -> Mount {
        let mut mount = mount(MountKind::Volume, source, "");
        let config = &mut mount.volume.driver_config;
        config.name = driver.into();
        config.options =
            options.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
        mount
    }

    #[test]
    fn volumes_and_images_are_checked() {
        use MountKind::{Bind, Image, Volume};
        let default_driver = "";
        for accepted in [
            mount(Volume, "db", ""),
            mount(Volume, "", ""),
            mount(Volume, "db-{{.Task.Slot}}", "a/b"),
            volume_with_driver("db", "plugin", &[("size", "1")]),
            mount(Image, "web:1", ""),
        ] {
            assert_eq!(check_options_of_type("Mounts[0]", &accepted), Ok(()), "{accepted:?}");
        }
        for (rejected, expected) in [
            (mount(Volume, "/srv", ""), "use the type bind"),
            (mount(Volume, "a b", ""), "only [a-zA-Z0-9]"),
            (mount(Volume, "../{{.Task.Slot}}", ""), "not a valid volume name"),
            (volume_with_driver("db", default_driver, &[("size", "1")]), "invalid option \"size\""),
            (volume_with_driver("", "plugin", &[]), "needs a volume name"),
            (mount(Volume, "", "a"), "always new"),
            (mount(Volume, "db", "../a"), "must be a relative path"),
            (mount(Volume, "db", "/a"), "must be a relative path"),
            (mount(Bind, "/a", "a"), "VolumeOptions: is not valid"),
            (mount(Image, "web:1", "a"), "VolumeOptions: is not valid"),
            (mount(Image, "", ""), "image reference must be provided"),
        ] {
            let error = check_options_of_type("Mounts[0]", &rejected).expect_err(expected);
            assert!(error.to_string().contains(expected), "{rejected:?}: {error}");
        }
    }
}
