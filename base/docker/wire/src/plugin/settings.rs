//! The parts of a plugin's configuration that users can change.

use serde::{Deserialize, Serialize};

use super::{Config, Device, Mount};

/// The values with which a plugin runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Settings {
    pub args: Vec<String>,
    pub devices: Vec<Device>,
    pub env: Vec<String>,
    pub mounts: Vec<Mount>,
}

/// The part of the configuration that a setting changes. Numbers are indexes in its lists.
#[derive(Clone, Copy)]
enum Target {
    Variable,
    Mount(usize),
    Device(usize),
    Arguments,
}

impl Target {
    /// The only field that can be set: `FIELD` in `NAME.FIELD=VALUE`.
    fn field(self) -> &'static str {
        match self {
            Self::Variable | Self::Arguments => "value",
            Self::Mount(_) => "source",
            Self::Device(_) => "path",
        }
    }
}

impl Settings {
    /// The defaults of a plugin.
    pub fn of(config: &Config) -> Self {
        let variables = config.env.iter();
        let env = variables
            .filter_map(|variable| Some(format!("{}={}", variable.name, variable.value.as_ref()?)));
        Self {
            args: config.args.value.clone(),
            devices: config.linux.devices.clone(),
            env: env.collect(),
            mounts: config.mounts.clone(),
        }
    }

    /// Applies changes of the form `NAME[.FIELD]=VALUE`.
    ///
    /// # Errors
    /// If a change is invalid. The message only quotes paths: other values can be passwords.
    pub fn with(mut self, config: &Config, changes: &[String]) -> Result<Self, String> {
        let settable = settable(config);
        for change in changes {
            let (key, value) = change.split_once('=').unzip();
            let key = key.unwrap_or(change);
            let matches_key = |(name, target): &&(&str, Target)| {
                key == *name || key.rsplit_once('.') == Some((name, target.field()))
            };
            let Some(&(name, target)) = settable.iter().find(matches_key) else {
                let names: Vec<&str> = settable.iter().map(|(name, _)| *name).collect();
                return Err(format!(
                    "{key:?} is not settable: the plugin has the settings {names:?}"
                ));
            };
            let value = value.ok_or_else(|| format!("{key:?} has no value: use KEY=VALUE"))?;
            if value.contains('\0') {
                return Err(format!("the value of {key:?} must not contain a null byte"));
            }
            let is_path = matches!(target, Target::Mount(_) | Target::Device(_));
            if is_path && !value.is_empty() && !value.starts_with('/') {
                return Err(format!(
                    "{key:?} is {value:?}: it must be an absolute path, or empty for none"
                ));
            }
            self.set(name, target, value);
        }
        Ok(self)
    }

    fn set(&mut self, name: &str, target: Target, value: &str) {
        match target {
            Target::Variable => {
                let prefix = format!("{name}=");
                let variable = format!("{prefix}{value}");
                match self.env.iter_mut().find(|variable| variable.starts_with(&prefix)) {
                    Some(existing) => *existing = variable,
                    None => self.env.push(variable),
                }
            }
            Target::Arguments => self.args = value.split_whitespace().map(str::to_owned).collect(),
            Target::Mount(index) => {
                if let Some(mount) = self.mounts.get_mut(index) {
                    mount.source = Some(value.to_owned());
                }
            }
            Target::Device(index) => {
                if let Some(device) = self.devices.get_mut(index) {
                    device.path = Some(value.to_owned());
                }
            }
        }
    }
}

/// The names that the author of a plugin lets users set.
fn settable(config: &Config) -> Vec<(&str, Target)> {
    let variables =
        config.env.iter().map(|variable| (&variable.name, &variable.settable, Target::Variable));
    let mounts = config
        .mounts
        .iter()
        .enumerate()
        .map(|(index, mount)| (&mount.name, &mount.settable, Target::Mount(index)));
    let devices = config
        .linux
        .devices
        .iter()
        .enumerate()
        .map(|(index, device)| (&device.name, &device.settable, Target::Device(index)));
    let arguments = (&config.args.name, &config.args.settable, Target::Arguments);
    let all = variables.chain(mounts).chain(devices).chain([arguments]);
    all.filter(|(_, fields, target)| fields.iter().any(|field| field == target.field()))
        .map(|(name, _, target)| (name.as_str(), target))
        .collect()
}
