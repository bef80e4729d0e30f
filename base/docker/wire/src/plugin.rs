//! Plugins of `docker plugin install`: their configuration, and the privileges that it requires.

mod settings;

use serde::{Deserialize, Serialize};
use types::escape;
use types::filter::Filters;

pub use settings::Settings;

/// The filters that a list of plugins accepts.
pub const FILTER_KEYS: &[&str] = &["capability", "enabled"];

const VOLUME_DRIVER: &str = "docker.volumedriver/1.0";
/// The only supported protocol, and the default.
const HTTP_SCHEME: &str = "moby.plugins.http/v1";
/// Maximum length of the name of a socket. With its directory, it must fit into 108 bytes.
const SOCKET_BYTES_MAX: usize = 64;

/// An installed plugin.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Plugin {
    pub config: Config,
    pub enabled: bool,
    pub id: String,
    pub name: String,
    /// The plugin's name in the registry.
    pub plugin_reference: String,
    pub settings: Settings,
    /// Why an enabled plugin does not run; empty if it does. Docker lacks this field.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
}

impl Plugin {
    /// Whether the plugin passes the filters of a list. All installed plugins are volume drivers.
    pub fn matches(&self, filters: &Filters<'_>) -> bool {
        filters.flag("enabled", self.enabled)
            && filters.any("capability", |value| value == "volumedriver")
    }
}

/// The `config.json` of a plugin. Its `User` is not read: as in Docker, plugins run as root.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Config {
    pub args: Setting<Vec<String>>,
    pub description: String,
    pub documentation: String,
    pub entrypoint: Vec<String>,
    pub env: Vec<Setting<Option<String>>>,
    pub interface: Interface,
    pub ipc_host: bool,
    pub linux: Linux,
    pub mounts: Vec<Mount>,
    pub network: Network,
    pub pid_host: bool,
    /// The directory in which the plugin mounts volumes.
    pub propagated_mount: String,
    pub work_dir: String,
}

/// An environment variable of a plugin, or its command-line arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Setting<T: Default> {
    pub description: String,
    pub name: String,
    /// The fields that users may change, as also in [`Device`] and [`Mount`].
    pub settable: Vec<String>,
    pub value: T,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Interface {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub protocol_scheme: String,
    /// Name of its socket in `/run/docker/plugins`.
    pub socket: String,
    pub types: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Linux {
    pub allow_all_devices: bool,
    pub capabilities: Vec<String>,
    pub devices: Vec<Device>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Device {
    pub description: String,
    pub name: String,
    pub path: Option<String>,
    pub settable: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Mount {
    pub description: String,
    pub destination: String,
    pub name: String,
    pub options: Vec<String>,
    pub settable: Vec<String>,
    pub source: Option<String>,
    #[serde(rename = "Type")]
    pub kind: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Network {
    #[serde(rename = "Type")]
    pub kind: String,
}

/// Access to the node that a user must grant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Privilege {
    pub name: String,
    pub description: String,
    pub value: Vec<String>,
}

impl Privilege {
    /// Whether one of the `granted` privileges has this name and all of these values.
    pub fn is_among(&self, granted: &[Self]) -> bool {
        let has_values = |grant: &Self| self.value.iter().all(|value| grant.value.contains(value));
        granted.iter().any(|grant| grant.name == self.name && has_values(grant))
    }
}

impl Config {
    /// Reads the configuration of a volume plugin.
    ///
    /// # Errors
    /// If the configuration is invalid or unsupported, such as that of another kind of plugin.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        let invalid = |error: &dyn ToString| {
            format!("invalid configuration: {}", escape::value(&error.to_string()))
        };
        let value = serde_json::from_slice(json).map_err(|error| invalid(&error))?;
        // This accepts keys in any case, and `null` for empty values.
        let mut config: Self = crate::json::convert(value).map_err(|error| invalid(&error))?;
        config.check_interface()?;
        config.check_container()?;
        // These texts are escaped here, because Docker's client prints them as they are.
        for text in [&mut config.description, &mut config.documentation] {
            *text = escape::value(text).into_owned();
        }
        Ok(config)
    }

    fn check_interface(&self) -> Result<(), String> {
        let Interface { protocol_scheme, socket, types: kinds } = &self.interface;
        if !kinds.iter().any(|kind| kind == VOLUME_DRIVER) {
            return Err(format!(
                "Interface.Types is {kinds:?}, but only volume plugins ({VOLUME_DRIVER}) are \
                 supported: networks, logs, metrics, secrets and authorization are built in, and \
                 there are no cluster volumes"
            ));
        }
        if !protocol_scheme.is_empty() && protocol_scheme != HTTP_SCHEME {
            return Err(format!(
                "Interface.ProtocolScheme is {protocol_scheme:?}: only {HTTP_SCHEME} is supported"
            ));
        }
        let is_plain_file_name = types::volume::is_valid_volume_name(socket);
        if !is_plain_file_name || socket.len() > SOCKET_BYTES_MAX {
            return Err(format!(
                "Interface.Socket is {socket:?}: it must be a file name of up to \
                 {SOCKET_BYTES_MAX} letters, digits, '_', '.' and '-'"
            ));
        }
        Ok(())
    }

    fn check_container(&self) -> Result<(), String> {
        if self.entrypoint.is_empty() {
            return Err("Entrypoint is empty: it must name the program of the plugin".to_owned());
        }
        let dir = &self.propagated_mount;
        if !dir.starts_with('/') || dir.split('/').any(|part| part == "..") {
            return Err(format!(
                "PropagatedMount is {dir:?}: it must be the absolute path of the directory in \
                 which the plugin mounts volumes"
            ));
        }
        // Control characters could hide a privilege in the prompt in which the user grants it.
        let has_control_characters = |text: &&String| escape::value(text) != **text;
        for Privilege { name, value, .. } in self.privileges() {
            if let Some(text) = value.iter().find(has_control_characters) {
                return Err(format!(
                    "the privilege {name} is {text:?}: it must not contain control characters"
                ));
            }
        }
        Ok(())
    }

    /// The privileges, with Docker's names.
    pub fn privileges(&self) -> Vec<Privilege> {
        let mut privileges = vec![];
        // A privilege without values is not required.
        let mut add = |name: &str, description: &str, value: Vec<String>| {
            if !value.is_empty() {
                privileges.push(Privilege {
                    name: name.to_owned(),
                    description: description.to_owned(),
                    value,
                });
            }
        };
        let only_if =
            |is_set: bool, value: &str| if is_set { vec![value.to_owned()] } else { vec![] };
        add("network", "the network of the node", only_if(self.has_host_network(), "host"));
        add("host ipc namespace", "shared memory of the node", only_if(self.ipc_host, "true"));
        add("host pid namespace", "the processes of the node", only_if(self.pid_host, "true"));
        for source in self.mounts.iter().filter_map(|mount| mount.source.clone()) {
            add("mount", "a path of the node", vec![source]);
        }
        for path in self.linux.devices.iter().filter_map(|device| device.path.clone()) {
            add("device", "a device of the node", vec![path]);
        }
        let devices = only_if(self.linux.allow_all_devices, "true");
        add("allow-all-devices", "all devices of the node", devices);
        add("capabilities", "additional capabilities", self.linux.capabilities.clone());
        privileges
    }

    /// Whether the plugin uses the network of the node. With any type other than `host`, it only
    /// has a loopback interface, as in Docker.
    pub fn has_host_network(&self) -> bool {
        self.network.kind == "host"
    }
}

#[cfg(test)]
mod tests;
