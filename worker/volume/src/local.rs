//! Options of the driver `local`: `type`, `device` and `o`, as for `mount`.

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use runtime::volume::{FileSystem, VolumeData};
use types::Labels;

use crate::Error;

/// Time limit for finding the address of a server.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// The value of an option, or an empty text.
fn option<'a>(options: &'a Labels, key: &str) -> &'a str {
    options.get(key).map_or("", String::as_str)
}

/// The source directory on the node, if the options describe a bind mount.
pub(crate) fn bound_directory(options: &Labels) -> Option<PathBuf> {
    let is_bind = matches!(option(options, "type"), "none" | "bind")
        || option(options, "o").split(',').any(|flag| matches!(flag, "bind" | "rbind"));
    is_bind.then(|| PathBuf::from(option(options, "device")))
}

/// The directory or file system that the options describe. Resolves the name of its server.
pub(crate) async fn volume_data(volume: &str, options: &Labels) -> Result<VolumeData, Error> {
    let invalid = |problem: String| Error::InvalidDriver { volume: volume.to_owned(), problem };
    if let Some(path) = bound_directory(options) {
        return if path.is_absolute() {
            Ok(VolumeData::HostDirectory(path))
        } else {
            Err(invalid(format!("the device {path:?} must be an absolute path")))
        };
    }
    let [fs_type, device, given] =
        ["type", "device", "o"].map(|key| option(options, key).to_owned());
    let flags = match server(&fs_type, &device, &given) {
        None => given,
        Some(host) => with_address(&given, &host).await.map_err(invalid)?,
    };
    Ok(VolumeData::FileSystem(FileSystem { fs_type, device, options: flags }))
}

pub(crate) fn is_read_only(options: &Labels) -> bool {
    option(options, "o").split(',').any(|flag| flag == "ro")
}

/// The host of a network file system, which the kernel cannot resolve: from `addr=`, or else from
/// the device (`host:/path`, `[::1]:/path`, `//host/share`). `None` for other types and devices.
fn server(fs_type: &str, device: &str, flags: &str) -> Option<String> {
    let from_device = match fs_type {
        "nfs" | "nfs3" | "nfs4" => match device.strip_prefix('[') {
            Some(rest) => rest.split_once(']')?.0,
            None => device.split_once(':')?.0,
        },
        "cifs" | "smb3" => device.trim_start_matches(['/', '\\']).split(['/', '\\']).next()?,
        _ => return None,
    };
    let from_option = flags.split(',').find_map(|flag| flag.strip_prefix("addr="));
    Some(from_option.unwrap_or(from_device).to_owned())
}

/// Resolves `host`, and sets its address as `addr=` in the comma-separated mount options.
async fn with_address(flags: &str, host: &str) -> Result<String, String> {
    let address = format!("addr={}", resolve(host).await?);
    let others = flags.split(',').filter(|flag| !flag.is_empty() && !flag.starts_with("addr="));
    Ok([address.as_str()].into_iter().chain(others).collect::<Vec<_>>().join(","))
}

async fn resolve(host: &str) -> Result<IpAddr, String> {
    let any_port = 0;
    let found = tokio::time::timeout(LOOKUP_TIMEOUT, background::lookup_host(host, any_port))
        .await
        .map_err(|_| format!("no address found for {host:?} in time"))?
        .map_err(|error| format!("no address found for {host:?}: {error}"))?;
    Ok(found.first().ok_or_else(|| format!("no address found for {host:?}"))?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(fs_type: &str, device: &str, flags: &str) -> Labels {
        [("type", fs_type), ("device", device), ("o", flags)]
            .map(|(key, value)| (key.to_owned(), value.to_owned()))
            .into()
    }

    #[tokio::test]
    async fn options_describe_file_systems() {
        for (fs_type, device, flags, expected) in [
            ("nfs", ":/srv", "addr=10.0.0.1,rw,nolock", "addr=10.0.0.1,rw,nolock"),
            ("nfs", "10.0.0.2:/srv", "", "addr=10.0.0.2"),
            ("nfs4", "[fd00::1]:/srv", "ro", "addr=fd00::1,ro"),
            ("cifs", "//10.0.0.3/share", "username=u", "addr=10.0.0.3,username=u"),
            ("tmpfs", "tmpfs", "size=1m", "size=1m"),
            ("ext4", "/dev/sdb", "", ""),
        ] {
            let data = volume_data("x", &options(fs_type, device, flags)).await.unwrap();
            let expected = FileSystem {
                fs_type: fs_type.to_owned(),
                device: device.to_owned(),
                options: expected.to_owned(),
            };
            assert_eq!(data, VolumeData::FileSystem(expected));
        }
    }

    #[tokio::test]
    async fn bound_directories_are_absolute_paths_and_can_be_read_only() {
        for (fs_type, flags) in [("none", "bind"), ("none", "rbind,ro"), ("bind", "")] {
            let bound = volume_data("x", &options(fs_type, "/srv", flags)).await.unwrap();
            assert_eq!(bound, VolumeData::HostDirectory("/srv".into()));
        }
        let error = volume_data("x", &options("none", "srv", "bind")).await.unwrap_err();
        let expected = "volume x: the device \"srv\" must be an absolute path";
        assert_eq!(error.to_string(), expected);
        assert!(is_read_only(&options("none", "/srv", "bind,ro")));
        assert!(!is_read_only(&options("none", "/srv", "rodent")));
    }
}
