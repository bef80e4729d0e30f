//! The parts of a plugin's configuration that users can change.

use serde::{Deserialize, Serialize};

use super::{Config, Device, Mount, Setting};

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
    /// The defaults of a plugin. Variables without a default are omitted.
    pub fn of(config: &Config) -> Self {
        let entry = |variable: &Setting<Option<String>>| {
            variable.value.as_ref().map(|value| format!("{}={value}", variable.name))
        };
        Self {
            args: config.args.value.clone(),
            devices: config.linux.devices.clone(),
            env: config.env.iter().filter_map(entry).collect(),
            mounts: config.mounts.clone(),
        }
    }

    /// Applies changes of the form `NAME[.FIELD]=VALUE`.
    ///
    /// # Errors
    /// If a change is invalid. Of the values, only paths are quoted: others can be passwords.
    pub fn with(mut self, config: &Config, changes: &[String]) -> Result<Self, String> {
        let settable = settable_targets(config);
        for change in changes {
            let key = syntax::env::name(change);
            let value = change.split_once('=').map(|(_, value)| value);
            let matches_key = |&(name, target): &(&str, Target)| {
                key == name || key == format!("{name}.{}", target.field())
            };
            let Some((name, target)) = settable.iter().copied().find(matches_key) else {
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

    /// Sets a value. Settings made by [`Self::of`] have an entry for each index of a target.
    fn set(&mut self, name: &str, target: Target, value: &str) {
        match target {
            Target::Variable => {
                let prefix = format!("{name}=");
                let variable = format!("{prefix}{value}");
                match self.env.iter_mut().find(|existing| existing.starts_with(&prefix)) {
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

/// The names that users may set, because the plugin lists their field as `settable`.
fn settable_targets(config: &Config) -> Vec<(&str, Target)> {
    let mut all: Vec<(&String, &Vec<String>, Target)> = vec![];
    for variable in &config.env {
        all.push((&variable.name, &variable.settable, Target::Variable));
    }
    for (index, mount) in config.mounts.iter().enumerate() {
        all.push((&mount.name, &mount.settable, Target::Mount(index)));
    }
    for (index, device) in config.linux.devices.iter().enumerate() {
        all.push((&device.name, &device.settable, Target::Device(index)));
    }
    all.push((&config.args.name, &config.args.settable, Target::Arguments));
    all.retain(|(_, fields, target)| fields.iter().any(|field| field == target.field()));
    all.into_iter().map(|(name, _, target)| (name.as_str(), target)).collect()
}
