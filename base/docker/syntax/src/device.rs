//! `--device`, `--gpus`, `--generic-resource`, and rates of block devices.

use types::container_spec::Device;

use super::{amount, count, csv};

/// The kind of the GPUs that `--gpus` requests, in the Container Device Interface (CDI).
const GPU_KIND: &str = "nvidia.com/gpu";

/// Parses `PATH[:PATH_IN_CONTAINER][:PERMISSIONS]`, or the name of a CDI device, which is stored in
/// `path_on_host`. Omitted parts are empty.
pub fn device(text: &str) -> Result<Device, String> {
    if !text.starts_with('/') {
        if !text.contains('=') {
            return Err(
                "it must be an absolute path or a CDI device like nvidia.com/gpu=0".to_owned()
            );
        }
        return Ok(Device { path_on_host: text.to_owned(), ..Device::default() });
    }
    let parts: Vec<&str> = text.split(':').collect();
    let (path, container_path, permissions) = match parts[..] {
        [path] => (path, "", ""),
        [path, second] if second.starts_with('/') => (path, second, ""),
        [path, permissions] => (path, "", permissions),
        [path, container_path, permissions] => (path, container_path, permissions),
        _ => return Err("it must be PATH[:PATH_IN_CONTAINER][:PERMISSIONS]".to_owned()),
    };
    Ok(Device {
        path_on_host: path.to_owned(),
        path_in_container: container_path.to_owned(),
        cgroup_permissions: permissions.to_owned(),
    })
}

/// Parses `all`, a number of GPUs, or `device=ID,...`.
pub fn gpus(text: &str) -> Result<Vec<Device>, String> {
    let gpu = |id: &str| Device { path_on_host: format!("{GPU_KIND}={id}"), ..Device::default() };
    let text = text.trim_matches('"');
    if text == "all" {
        return Ok(vec![gpu("all")]);
    }
    if let Some(ids) = text.strip_prefix("device=") {
        return Ok(csv::fields(ids)?.iter().map(|id| gpu(id)).collect());
    }
    match count(text) {
        Ok(number @ 1..=64) => Ok((0..number).map(|id| gpu(&id.to_string())).collect()),
        _ => Err("it must be all, a number from 1 to 64, or device=0,1".to_owned()),
    }
}

/// Parses `KIND=NUMBER`.
pub fn generic_resource(text: &str) -> Result<(String, u64), String> {
    let parsed = text.split_once('=').and_then(|(kind, number)| {
        let number = number.parse().ok().filter(|number| *number > 0)?;
        (!kind.is_empty()).then(|| (kind.to_owned(), number))
    });
    parsed.ok_or_else(|| "it must be KIND=NUMBER, such as gpu=2".to_owned())
}

/// Parses `PATH:BYTES` of a block device.
pub fn byte_rate(text: &str) -> Result<(String, u64), String> {
    pair(text, amount::bytes)
}

/// Parses `PATH:OPERATIONS` of a block device.
pub fn operation_rate(text: &str) -> Result<(String, u64), String> {
    pair(text, count)
}

/// Parses `PATH:WEIGHT` of a block device. The weight is from 10 to 1000, or 0.
pub fn device_weight(text: &str) -> Result<(String, u64), String> {
    pair(text, |weight| match count(weight)? {
        weight @ (0 | 10..=1000) => Ok(weight),
        _ => Err("the weight must be from 10 to 1000, or 0".to_owned()),
    })
}

/// Parses `PATH:VALUE`, with `parse` for the value.
fn pair(text: &str, parse: impl Fn(&str) -> Result<u64, String>) -> Result<(String, u64), String> {
    let parts = text.rsplit_once(':').filter(|(path, _)| path.starts_with('/'));
    let (path, value) = parts.ok_or("it must be PATH:RATE, such as /dev/sda:10m")?;
    Ok((path.to_owned(), parse(value)?))
}
