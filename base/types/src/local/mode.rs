//! The namespaces of a local container: its own, those of the node, or those of another container.
//!
//! Each mode has one text, the same in flags, compose files, Docker's API, gRPC and stored files.
//! In `container:KEY`, the key is the name or ID of a container.

use std::convert::Infallible;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::network::predefined::canonical_key;

/// Prefix of the modes that select another container, by name or ID.
const CONTAINER_PREFIX: &str = "container:";

/// The network namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum NetworkMode {
    /// The networks that the container's spec lists, or the default bridge if it lists none.
    #[default]
    #[display("")]
    Listed,
    Bridge,
    Host,
    /// A namespace of its own, with only the loopback interface.
    None,
    #[display("{CONTAINER_PREFIX}{_0}")]
    Container(String),
    /// A network by name or ID, which is the first of the container's networks.
    Named(String),
}

/// The PID namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum PidMode {
    #[default]
    #[display("")]
    Own,
    Host,
    #[display("{CONTAINER_PREFIX}{_0}")]
    Container(String),
}

/// The IPC namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum IpcMode {
    /// Replaced with `Private` when a container is created. Only containers that were stored
    /// before that rule keep this mode, and it means `Shareable` for them.
    #[default]
    #[display("")]
    Unset,
    /// A namespace of its own, which no other container can join.
    Private,
    /// Private, and without `/dev/shm`.
    None,
    /// A namespace of its own, which other containers can join.
    Shareable,
    Host,
    #[display("{CONTAINER_PREFIX}{_0}")]
    Container(String),
}

/// Whether the UTS, user or cgroup namespace is that of the node. None of them can be joined.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, derive_more::Display)]
#[display(rename_all = "lowercase")]
pub enum HostMode {
    /// Its own UTS or cgroup namespace. For users, the same mapping as the node's other containers.
    #[default]
    #[display("")]
    Isolated,
    Host,
}

/// A text is not a mode. The field lists the valid modes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it must be {0}")]
pub struct ModeError(&'static str);

impl NetworkMode {
    /// The mode for a network's name or ID, `host`, `none` or `container:KEY`. No text is invalid.
    pub fn new(text: &str) -> Self {
        // `canonical_key` turns the ID of `bridge`, `host` or `none` into that name.
        match canonical_key(text) {
            "" => Self::Listed,
            "bridge" => Self::Bridge,
            "host" => Self::Host,
            "none" => Self::None,
            other => match other.strip_prefix(CONTAINER_PREFIX) {
                Some(key) => Self::Container(key.to_owned()),
                None => Self::Named(other.to_owned()),
            },
        }
    }

    /// Whether the container can have no other network.
    pub fn is_exclusive(&self) -> bool {
        matches!(self, Self::Host | Self::None | Self::Container(_))
    }
}

impl HostMode {
    pub fn is_isolated(&self) -> bool {
        *self == Self::Isolated
    }

    /// Parses the mode of the cgroup namespace, for which `private` also means the default.
    pub fn of_cgroups(text: &str) -> Result<Self, ModeError> {
        match text {
            "" | "private" => Ok(Self::Isolated),
            "host" => Ok(Self::Host),
            _ => Err(ModeError("private or host")),
        }
    }
}

/// The key in `container:KEY`.
fn container_key(text: &str) -> Option<String> {
    let key = text.strip_prefix(CONTAINER_PREFIX)?;
    (!key.is_empty()).then(|| key.to_owned())
}

impl FromStr for NetworkMode {
    type Err = Infallible;

    fn from_str(text: &str) -> Result<Self, Infallible> {
        Ok(Self::new(text))
    }
}

impl FromStr for PidMode {
    type Err = ModeError;

    fn from_str(text: &str) -> Result<Self, ModeError> {
        match text {
            "" => Ok(Self::Own),
            "host" => Ok(Self::Host),
            other => container_key(other)
                .map(Self::Container)
                .ok_or(ModeError("host or container:CONTAINER")),
        }
    }
}

impl FromStr for IpcMode {
    type Err = ModeError;

    fn from_str(text: &str) -> Result<Self, ModeError> {
        match text {
            "" => Ok(Self::Unset),
            "private" => Ok(Self::Private),
            "none" => Ok(Self::None),
            "shareable" => Ok(Self::Shareable),
            "host" => Ok(Self::Host),
            other => container_key(other)
                .map(Self::Container)
                .ok_or(ModeError("private, none, shareable, host or container:CONTAINER")),
        }
    }
}

impl FromStr for HostMode {
    type Err = ModeError;

    fn from_str(text: &str) -> Result<Self, ModeError> {
        match text {
            "" => Ok(Self::Isolated),
            "host" => Ok(Self::Host),
            _ => Err(ModeError("host")),
        }
    }
}

/// Stores modes as their texts. A container that another release has stored must still load, so an
/// unknown text selects the mode after `=>`, which shares no namespace. `NetworkMode` never needs
/// it, because it takes any other text, including `default`, as the name of a network.
macro_rules! stored_as_text {
    ($($mode:ty => $unknown:expr),+) => {$(
        impl Serialize for $mode {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $mode {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                String::deserialize(deserializer).map(|text| text.parse().unwrap_or($unknown))
            }
        }
    )+};
}
stored_as_text!(
    NetworkMode => NetworkMode::None,
    PidMode => PidMode::Own,
    IpcMode => IpcMode::Private,
    HostMode => HostMode::Isolated
);

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::local::LocalSpec;

    #[test]
    fn modes_are_stored_as_their_texts() {
        let shared = "container:db";
        for (field, texts) in [
            ("network_mode", &["", "bridge", "default", "host", "none", shared, "front"][..]),
            ("pid_mode", &["", "host", shared]),
            ("ipc_mode", &["", "private", "none", "shareable", "host", shared]),
            ("uts_mode", &["", "host"]),
            ("userns_mode", &["", "host"]),
        ] {
            for text in texts {
                let spec: LocalSpec = serde_json::from_value(json!({field: text})).unwrap();
                assert_eq!(json!(spec)[field], *text, "{field}");
            }
        }
    }

    #[test]
    fn unknown_stored_mode_shares_nothing() {
        let stored = json!({"ipc_mode": "unknown", "pid_mode": "unknown", "uts_mode": "unknown"});
        let spec: LocalSpec = serde_json::from_value(stored).unwrap();
        assert_eq!(spec.ipc_mode, IpcMode::Private);
        assert_eq!(spec.pid_mode, PidMode::Own);
        assert_eq!(spec.uts_mode, HostMode::Isolated);
    }

    #[test]
    fn errors_name_the_valid_modes() {
        let error = "container:".parse::<PidMode>().unwrap_err();
        assert_eq!(error.to_string(), "it must be host or container:CONTAINER");
        assert_eq!("private".parse::<HostMode>().unwrap_err().to_string(), "it must be host");
        assert!("own".parse::<IpcMode>().unwrap_err().to_string().contains("private, none"));
    }
}
