//! Converts the fields of `HostConfig` in a request to the values of a spec.

use std::str::FromStr;

use syntax::security::security_option;
use types::LogDriver;
use types::container_spec::{
    self, Device, MASKED_PATHS, Mount, MountKind, Privileges, READONLY_PATHS, SystemPaths,
};
use types::local::{LocalSpec, ModeError, RuntimeName};

use super::{DeviceRequest, HostConfig, LogConfig, PortBinding, Ulimit};
use crate::Error;

/// Parses each text of a field. An error names the field and quotes the invalid text.
pub(crate) fn parse_each<T>(
    field: &str,
    texts: impl IntoIterator<Item = impl AsRef<str>>,
    parse: impl Fn(&str) -> Result<T, String>,
) -> Result<Vec<T>, Error> {
    let parse_one = |text: &str| {
        parse(text).map_err(|problem| {
            // A security option can contain a whole seccomp profile, too long for a message.
            let shown = types::container_request::shortened(text.to_owned());
            Error::field(field, format!("{shown:?}: {problem}"))
        })
    };
    texts.into_iter().map(|text| parse_one(text.as_ref())).collect()
}

/// Parses a field of `HostConfig` such as `PidMode`.
pub(crate) fn parse_namespace_mode<T: FromStr<Err = ModeError>>(
    field: &str,
    text: &str,
) -> Result<T, Error> {
    let path = format!("HostConfig.{field}");
    text.parse().map_err(|error| Error::field(&path, format!("{text:?} is not supported: {error}")))
}

impl HostConfig {
    pub(crate) fn runtime_name(&self) -> Result<RuntimeName, Error> {
        let name = &self.runtime;
        syntax::device::runtime(name).map_err(|advice| {
            Error::field("HostConfig.Runtime", format!("{name:?} is not supported: {advice}"))
        })
    }

    /// Accepts only the default of `Isolation`, which is why a spec does not store it.
    pub(crate) fn check_isolation(&self) -> Result<(), Error> {
        match self.isolation.as_str() {
            "" | "default" => Ok(()),
            other => {
                let problem = format!("{other:?} is not supported: use default");
                Err(Error::field("HostConfig.Isolation", problem))
            }
        }
    }

    /// The masked and read-only paths, or `None` if they equal the defaults. Clients send the
    /// defaults explicitly when they copy a container. For a privileged one, they are empty.
    pub(crate) fn system_paths(&self) -> Option<SystemPaths> {
        let mut defaults = SystemPaths::default();
        if !self.privileged {
            defaults.masked = MASKED_PATHS.map(String::from).to_vec();
            defaults.readonly = READONLY_PATHS.map(String::from).to_vec();
        }
        let paths = SystemPaths {
            masked: self.masked_paths.as_ref().unwrap_or(&defaults.masked).clone(),
            readonly: self.readonly_paths.as_ref().unwrap_or(&defaults.readonly).clone(),
        };
        (paths != defaults).then_some(paths)
    }

    /// Adds the port bindings to `spec`. A port without a binding gets a free port of the host.
    pub(crate) fn add_ports_to(&self, spec: &mut LocalSpec) -> Result<(), Error> {
        let any_free_port = [PortBinding::default()];
        let texts = self.port_bindings.iter().flat_map(|(target, bindings)| {
            let given = bindings.as_deref().filter(|list| !list.is_empty());
            given.unwrap_or(&any_free_port).iter().map(move |binding| binding.as_flag(target))
        });
        for ports in parse_each("HostConfig.PortBindings", texts, syntax::port::ports)? {
            spec.publish(ports);
        }
        Ok(())
    }

    /// The limit from `StorageOpt`, whose only valid key is `size`, or 0 for no limit.
    pub(crate) fn storage_bytes(&self) -> Result<u64, Error> {
        let options = self.storage_opt.iter().map(|(name, value)| format!("{name}={value}"));
        let sizes = parse_each("HostConfig.StorageOpt", options, syntax::storage_size)?;
        Ok(sizes.first().copied().unwrap_or_default())
    }

    pub(crate) fn log_driver(&self) -> Result<Option<LogDriver>, Error> {
        let LogConfig { driver: mut name, mut options } = self.log_config.clone();
        if name == "none" {
            // As in Docker, the options of this driver only appear in `docker inspect`.
            options.clear();
        } else if name.is_empty() && options.is_empty() {
            return Ok(None);
        } else if name.is_empty() {
            name = LogDriver::default().name;
        }
        let driver = LogDriver { name, options };
        // The spec keeps the texts, so parsing only validates them.
        driver.parse().map_err(|error| {
            Error::field("HostConfig.LogConfig", format!("{}: {}", error.field, error.problem))
        })?;
        Ok(Some(driver))
    }

    /// The mounts of `Binds`, `Tmpfs` and `Mounts`.
    pub(crate) fn all_mounts(&self) -> Result<Vec<Mount>, Error> {
        let parse = |text: &str| parse_bind(text, &self.volume_driver);
        let mut mounts = parse_each("HostConfig.Binds", &self.binds, parse)?;
        let tmpfs = self.tmpfs.iter().map(|(path, options)| format!("{path}:{options}"));
        mounts.extend(parse_each("HostConfig.Tmpfs", tmpfs, syntax::tmpfs::tmpfs)?);
        for (index, mount) in self.mounts.iter().enumerate() {
            mounts.push(mount.clone().into_stored(&format!("HostConfig.Mounts[{index}]"))?);
        }
        Ok(mounts)
    }

    pub(crate) fn privileges(&self) -> Result<Privileges, Error> {
        let mut privileges = Privileges::default();
        // Clients send the content of a seccomp profile, so no file has to be read.
        let parse = |text: &str| security_option(text, |profile| Ok(profile.to_owned()));
        for option in parse_each("HostConfig.SecurityOpt", &self.security_opt, parse)? {
            option.apply(&mut privileges);
        }
        Ok(privileges)
    }

    /// The devices of `Devices` and `DeviceRequests`.
    pub(crate) fn all_devices(&self) -> Result<Vec<Device>, Error> {
        let mut devices = self.devices.clone();
        for request in &self.device_requests {
            let invalid = |problem| Error::field("HostConfig.DeviceRequests", problem);
            devices.extend(request.devices().map_err(invalid)?);
        }
        Ok(devices)
    }
}

impl From<Ulimit> for container_spec::Ulimit {
    fn from(Ulimit { name, hard, soft }: Ulimit) -> Self {
        Self { name: name.into(), soft, hard }
    }
}

/// Parses `SOURCE:TARGET[:OPTIONS]`, a volume or a path. As in Docker, a missing path is created.
fn parse_bind(text: &str, volume_driver: &str) -> Result<Mount, String> {
    // A relative path would depend on the daemon's working directory, which clients do not know.
    if text.starts_with('.') {
        return Err("the source must be an absolute path or the name of a volume".to_owned());
    }
    let mut mount = syntax::volume::volume(text)?;
    if mount.kind == MountKind::Bind {
        mount.bind.create_mountpoint = true;
    } else {
        volume_driver.clone_into(&mut mount.volume.driver_config.name);
    }
    Ok(mount)
}

impl PortBinding {
    /// The binding as a value of `--publish`. `target` is the container's port, such as `80/tcp`.
    fn as_flag(&self, target: &str) -> String {
        // Both "0" and an empty text mean any free port.
        let port = if self.host_port == "0" { "" } else { &self.host_port };
        match (self.host_ip.as_str(), port) {
            ("", "") => target.to_owned(),
            ("", port) => format!("{port}:{target}"),
            (ip, port) if ip.contains(':') => format!("[{ip}]:{port}:{target}"),
            (ip, port) => format!("{ip}:{port}:{target}"),
        }
    }
}

impl DeviceRequest {
    /// The requested CDI devices. The default driver is `nvidia`, and a count of -1 means all GPUs.
    fn devices(&self) -> Result<Vec<Device>, String> {
        match (self.driver.as_str(), self.count) {
            ("cdi", _) => self.ids.iter().map(|name| syntax::device::device(name)).collect(),
            ("" | "nvidia", _) if !self.ids.is_empty() => {
                syntax::device::gpus(&format!("device={}", self.ids.join(",")))
            }
            ("" | "nvidia", -1) => syntax::device::gpus("all"),
            ("" | "nvidia", count) => syntax::device::gpus(&count.to_string()),
            (driver, _) => {
                Err(format!("the driver {driver:?} is not supported: use nvidia or cdi"))
            }
        }
    }
}
