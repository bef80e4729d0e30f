//! Options of the driver `local`: `type`, `device` and `o`, as for `mount`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use runtime::volume::{FileSystem, VolumeData};
use types::Labels;

use crate::Error;

/// Time limit for finding the address of a server.
const LOOKUP_MAX: Duration = Duration::from_secs(5);

/// The source directory on the node, if the options describe a bind mount.
pub(crate) fn bound_directory(options: &Labels) -> Option<PathBuf> {
    let option = |key| options.get(key).map_or("", String::as_str);
    let mut mount_options = option("o").split(',');
    let is_bind = matches!(option("type"), "none" | "bind")
        || mount_options.any(|option| matches!(option, "bind" | "rbind"));
    is_bind.then(|| PathBuf::from(option("device")))
}

/// The directory or file system that the options describe. Resolves the name of its server.
pub(crate) async fn data(volume: &str, options: &Labels) -> Result<VolumeData, Error> {
    let invalid = |problem: String| Error::InvalidDriver { volume: volume.to_owned(), problem };
    if let Some(path) = bound_directory(options) {
        return if path.is_absolute() {
            Ok(VolumeData::HostDirectory(path))
        } else {
            Err(invalid(format!("the device {path:?} must be an absolute path")))
        };
    }
    let option = |key| options.get(key).cloned().unwrap_or_default();
    let fs_type = option("type");
    let device = option("device");
    let mount_options = option("o");
    let options = match server(&fs_type, &device, &mount_options) {
        None => mount_options,
        Some(host) => with_address(&mount_options, &host).await.map_err(invalid)?,
    };
    Ok(VolumeData::FileSystem(FileSystem { fs_type, device, options }))
}

/// Whether the options make the volume read-only.
pub(crate) fn is_read_only(options: &Labels) -> bool {
    let options = options.get("o").map_or("", String::as_str);
    options.split(',').any(|option| option == "ro")
}

/// The host of a network file system, from `addr=` or else from the device; `None` for other types.
/// The kernel cannot resolve host names, so the caller has to.
fn server(fs_type: &str, device: &str, options: &str) -> Option<String> {
    let from_device = match fs_type {
        "nfs" | "nfs3" | "nfs4" => match device.strip_prefix('[') {
            Some(rest) => rest.split_once(']')?.0,
            None => device.split_once(':')?.0,
        },
        "cifs" | "smb3" => device.trim_start_matches(['/', '\\']).split(['/', '\\']).next()?,
        _ => return None,
    };
    let mut options = options.split(',');
    let from_option = options.find_map(|option| option.strip_prefix("addr="));
    Some(from_option.unwrap_or(from_device).to_owned())
}

/// Resolves `host`, and sets its address as `addr=` in the comma-separated mount options.
async fn with_address(options: &str, host: &str) -> Result<String, String> {
    let address: IpAddr = match host.parse() {
        Ok(address) => address,
        Err(_) => {
            let mut found = tokio::time::timeout(LOOKUP_MAX, tokio::net::lookup_host((host, 0)))
                .await
                .map_err(|_| format!("no address found for {host:?} in time"))?
                .map_err(|error| format!("no address found for {host:?}: {error}"))?;
            found.next().ok_or_else(|| format!("no address found for {host:?}"))?.ip()
        }
    };
    let others = options
        .split(',')
        .filter(|option| !option.starts_with("addr="))
        .filter(|option| !option.is_empty());
    Ok(others.fold(format!("addr={address}"), |all, option| all + "," + option))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(fs_type: &str, device: &str, o: &str) -> Labels {
        [("type", fs_type), ("device", device), ("o", o)]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into()
    }

    #[tokio::test]
    async fn options_describe_file_systems() {
        for (fs_type, device, o, expected) in [
            ("nfs", ":/srv", "addr=10.0.0.1,rw,nolock", "addr=10.0.0.1,rw,nolock"),
            ("nfs", "10.0.0.2:/srv", "", "addr=10.0.0.2"),
            ("nfs4", "[fd00::1]:/srv", "ro", "addr=fd00::1,ro"),
            ("cifs", "//10.0.0.3/share", "username=u", "addr=10.0.0.3,username=u"),
            ("tmpfs", "tmpfs", "size=1m", "size=1m"),
            ("ext4", "/dev/sdb", "", ""),
        ] {
            let data = data("x", &options(fs_type, device, o)).await.unwrap();
            let expected = FileSystem {
                fs_type: fs_type.to_owned(),
                device: device.to_owned(),
                options: expected.to_owned(),
            };
            assert_eq!(data, VolumeData::FileSystem(expected));
        }
    }

    #[tokio::test]
    async fn bound_directories_are_absolute_paths() {
        for (fs_type, o) in [("none", "bind"), ("none", "rbind,ro"), ("bind", "")] {
            let bound = data("x", &options(fs_type, "/srv", o)).await.unwrap();
            assert_eq!(bound, VolumeData::HostDirectory("/srv".into()));
        }
        let error = data("x", &options("none", "srv", "bind")).await.unwrap_err();
        let expected = "volume x: the device \"srv\" must be an absolute path";
        assert_eq!(error.to_string(), expected);
        assert!(is_read_only(&options("none", "/srv", "bind,ro")));
        assert!(!is_read_only(&options("none", "/srv", "rodent")));
    }
}
