//! Validates mounts of volumes and images.

use types::container_spec::{Mount, MountKind};
use types::image::ImageName;
use types::volume::{ImageOptions, VolumeOptions, is_valid_volume_name};

use super::{Checked, Invalid, labels, text, valid};

/// Validates the options for volumes and images of a mount, which depend on its type.
pub(super) fn volume_and_image(field: &str, mount: &Mount) -> Checked {
    // Each group of options, the only type of mount that may have it, and whether it is unset.
    let options = [
        ("VolumeOptions", MountKind::Volume, mount.volume == VolumeOptions::default()),
        ("ImageOptions", MountKind::Image, mount.image == ImageOptions::default()),
        (
            "TmpfsOptions",
            MountKind::Tmpfs,
            mount.tmpfs_size_bytes == 0 && mount.tmpfs_mode == 0 && mount.tmpfs_options.is_empty(),
        ),
    ];
    if let Some((name, ..)) =
        options.into_iter().find(|(_, kind, is_unset)| !is_unset && *kind != mount.kind)
    {
        let problem = format!("is not valid for a mount of type {}", mount.kind);
        return Err(Invalid::new(format!("{field}.{name}"), problem));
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
        return Err(Invalid::new(
            format!("{field}.Source"),
            format!("{source:?} is not a valid volume name: {remedy}"),
        ));
    }
    let options = format!("{field}.VolumeOptions");
    labels(&format!("{options}.Labels"), &volume.labels)?;
    labels(&format!("{options}.DriverConfig.Options"), &volume.driver_config.options)?;
    let checked = volume.driver_config.check();
    checked.map_err(|problem| Invalid::new(format!("{options}.DriverConfig"), problem))?;
    if source.is_empty() && !volume.driver_config.is_local() {
        return Err(Invalid::new(
            format!("{field}.Source"),
            format!("the driver {:?} needs a volume name", volume.driver_config.name),
        ));
    }
    if source.is_empty() && !volume.subpath.is_empty() {
        let problem = "is not valid for a volume without a name, which is always new";
        return Err(Invalid::new(format!("{options}.Subpath"), problem));
    }
    check_subpath(&format!("{options}.Subpath"), &volume.subpath)
}

fn check_subpath(field: &str, path: &str) -> Checked {
    if path.starts_with('/') || path.split('/').any(|part| part == "..") {
        return Err(Invalid::new(
            field,
            format!("{path:?} must be a relative path without \"..\""),
        ));
    }
    text::no_nul(field, path)
}

#[cfg(test)]
mod tests {
    use types::volume::DriverConfig;

    use super::*;

    #[test]
    fn volumes_and_images_are_checked() {
        let mount = |kind, source: &str, subpath: &str, driver: &str, option: &str| Mount {
            kind,
            source: source.into(),
            target: "/data".into(),
            volume: VolumeOptions {
                subpath: subpath.into(),
                driver_config: DriverConfig {
                    name: driver.into(),
                    options: option
                        .split_once('=')
                        .into_iter()
                        .map(|(key, value)| (key.to_owned(), value.to_owned()))
                        .collect(),
                },
                ..VolumeOptions::default()
            },
            ..Mount::default()
        };
        use MountKind::{Bind, Image, Volume};
        // Arguments: type, source, subpath, driver, driver option. An empty error means valid.
        for (mount, expected) in [
            (mount(Volume, "db", "", "", ""), ""),
            (mount(Volume, "", "", "", ""), ""),
            (mount(Volume, "db-{{.Task.Slot}}", "a/b", "", ""), ""),
            (mount(Volume, "db", "", "plugin", "size=1"), ""),
            (mount(Image, "web:1", "", "", ""), ""),
            (mount(Volume, "/srv", "", "", ""), "use the type bind"),
            (mount(Volume, "a b", "", "", ""), "only [a-zA-Z0-9]"),
            (mount(Volume, "../{{.Task.Slot}}", "", "", ""), "not a valid volume name"),
            (mount(Volume, "db", "", "", "size=1"), "invalid option \"size\""),
            (mount(Volume, "", "", "plugin", ""), "needs a volume name"),
            (mount(Volume, "", "a", "", ""), "always new"),
            (mount(Volume, "db", "../a", "", ""), "must be a relative path"),
            (mount(Volume, "db", "/a", "", ""), "must be a relative path"),
            (mount(Bind, "/a", "a", "", ""), "VolumeOptions: is not valid"),
            (mount(Image, "web:1", "a", "", ""), "VolumeOptions: is not valid"),
            (mount(Image, "", "", "", ""), "image reference must be provided"),
        ] {
            let error = volume_and_image("Mounts[0]", &mount)
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default();
            assert_eq!(error.is_empty(), expected.is_empty(), "{mount:?}: {error}");
            assert!(error.contains(expected), "{mount:?}: {error}");
        }
    }
}
