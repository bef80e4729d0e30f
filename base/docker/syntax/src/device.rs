//! `--device`, `--gpus`, `--runtime`, `--generic-resource`, and rates of block devices.

use types::TaskSpec;
use types::container_spec::Device;
use types::local::RuntimeName;

use super::{amount, count, csv};

/// The kind of the GPUs that `--gpus` requests, in the Container Device Interface (CDI).
pub const GPU_KIND: &str = "nvidia.com/gpu";
/// Maximum number in `--gpus NUMBER`, which creates one device for each GPU.
const GPUS_MAX: u64 = 64;
/// The variable that selects the GPUs of the runtime `nvidia`.
const VISIBLE_GPUS: &str = "NVIDIA_VISIBLE_DEVICES";

/// The names that [`runtime`] accepts.
pub const RUNTIMES: [&str; 3] = ["runc", "io.containerd.runc.v2", "nvidia"];

/// Parses `PATH[:PATH_IN_CONTAINER][:PERMISSIONS]`, whose omitted parts are empty. A text without a
/// leading slash is the name of a CDI device, `KIND=NAME`, which is stored in `path_on_host`.
pub fn device(text: &str) -> Result<Device, String> {
    if !text.starts_with('/') {
        if !text.contains('=') {
            let problem = "it must be an absolute path or a CDI device like nvidia.com/gpu=0";
            return Err(problem.to_owned());
        }
        return Ok(Device { path_on_host: text.to_owned(), ..Device::default() });
    }
    let parts: Vec<&str> = text.split(':').collect();
    let (path, container_path, permissions) = match parts[..] {
        [path] => (path, "", ""),
        [path, container_path] if container_path.starts_with('/') => (path, container_path, ""),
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

/// Parses `all`, a number of GPUs, or `device=ID,...`, which Docker's users write in double quotes.
pub fn gpus(text: &str) -> Result<Vec<Device>, String> {
    let text = text.trim_matches('"');
    if text == "all" {
        return Ok(vec![gpu("all")]);
    }
    if let Some(ids) = text.strip_prefix("device=") {
        return Ok(csv::fields(ids)?.iter().map(|id| gpu(id)).collect());
    }
    match count(text) {
        Ok(number @ 1..=GPUS_MAX) => Ok((0..number).map(|id| gpu(&id.to_string())).collect()),
        _ => Err(format!("it must be all, a number from 1 to {GPUS_MAX}, or device=0,1")),
    }
}

fn gpu(id: &str) -> Device {
    Device { path_on_host: format!("{GPU_KIND}={id}"), ..Device::default() }
}

/// Parses the name of a runtime. An empty text means the default.
pub fn runtime(text: &str) -> Result<RuntimeName, String> {
    match text {
        "nvidia" => Ok(RuntimeName::Nvidia),
        _ if text.is_empty() || RUNTIMES.contains(&text) => Ok(RuntimeName::Runc),
        _ => Err(format!("use {}", RUNTIMES.join(" or "))),
    }
}

/// Adds the GPUs that the runtime `nvidia` stands for, unless the task already requests some. Only
/// the task's own variables select them, so an image cannot. The node refuses unknown GPUs.
pub fn add_gpus_of_runtime(runtime: RuntimeName, task: &mut TaskSpec) {
    let container = &mut task.container;
    let has_gpus = container.devices.iter().any(|device| device.path_on_host.starts_with(GPU_KIND));
    let reserves_gpus = task
        .resources
        .reservations
        .generic
        .0
        .keys()
        .any(|kind| kind.to_lowercase().contains("gpu"));
    if runtime != RuntimeName::Nvidia || has_gpus || reserves_gpus {
        return;
    }
    let selection = container
        .env
        .iter()
        .rfind(|variable| variable.split('=').next() == Some(VISIBLE_GPUS))
        .and_then(|variable| variable.split_once('='))
        .map_or("all", |(_, value)| value);
    let ids = selection.split(',').map(str::trim).filter(|id| !matches!(*id, "" | "none" | "void"));
    let prefix = format!("{GPU_KIND}=");
    container.devices.extend(ids.map(|id| gpu(id.strip_prefix(&prefix).unwrap_or(id))));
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
    path_and_value(text, amount::bytes)
}

/// Parses `PATH:OPERATIONS` of a block device.
pub fn operation_rate(text: &str) -> Result<(String, u64), String> {
    path_and_value(text, count)
}

/// Parses `PATH:WEIGHT` of a block device. A weight of 0 means that none is set.
pub fn device_weight(text: &str) -> Result<(String, u64), String> {
    path_and_value(text, |weight| match count(weight)? {
        weight @ (0 | 10..=1000) => Ok(weight),
        _ => Err("the weight must be from 10 to 1000, or 0".to_owned()),
    })
}

type Parser = fn(&str) -> Result<u64, String>;

/// Parses `PATH:VALUE`, with `parse` for the value.
fn path_and_value(text: &str, parse: Parser) -> Result<(String, u64), String> {
    let parts = text.rsplit_once(':').filter(|(path, _)| path.starts_with('/'));
    let (path, value) = parts.ok_or("it must be PATH:RATE, such as /dev/sda:10m")?;
    Ok((path.to_owned(), parse(value)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runtime_nvidia_selects_gpus_by_its_variable() {
        for (name, value, requested, expected) in [
            ("nvidia", None, None, &["all"][..]),
            ("nvidia", Some("0, GPU-3f"), None, &["0", "GPU-3f"]),
            ("nvidia", Some("nvidia.com/gpu=1"), None, &["1"]),
            ("nvidia", Some("none"), None, &[]),
            ("nvidia", Some("void"), None, &[]),
            ("nvidia", Some(""), None, &[]),
            ("nvidia", Some("all"), Some("2"), &["2"]),
            ("runc", Some("all"), None, &[]),
        ] {
            let mut task = TaskSpec::default();
            task.container.env.extend(value.map(|value| format!("{VISIBLE_GPUS}={value}")));
            task.container.devices.extend(requested.map(gpu));
            add_gpus_of_runtime(runtime(name).unwrap(), &mut task);
            let devices: Vec<Device> = expected.iter().copied().map(gpu).collect();
            assert_eq!(task.container.devices, devices, "{name} with {value:?}");
        }
        assert!(runtime("runsc").unwrap_err().ends_with("or nvidia"));
    }
}
