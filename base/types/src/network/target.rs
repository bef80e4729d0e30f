//! Networks as users name them.

use serde::{Deserialize, Serialize};

use crate::NetworkId;

/// The network to which tasks are attached.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[serde(from = "String", into = "String")]
#[display(rename_all = "lowercase")]
pub enum NetworkTarget {
    Id(NetworkId),
    /// The network namespace of the node.
    Host,
    /// Loopback only.
    None,
    /// The default bridge of the node.
    Bridge,
    /// A name or the prefix of an ID, which the control API replaces with another variant. As a
    /// safeguard, no network matches one that was stored, so tasks that request it do not start.
    Unresolved(String),
}

impl NetworkTarget {
    /// The ID of a stored network.
    pub fn id(&self) -> Option<NetworkId> {
        match self {
            Self::Id(id) => Some(*id),
            Self::Host | Self::None | Self::Bridge | Self::Unresolved(_) => None,
        }
    }

    /// True if tasks on this network cannot be attached to another one.
    pub fn is_exclusive(&self) -> bool {
        matches!(self, Self::Host | Self::None)
    }
}

impl From<String> for NetworkTarget {
    fn from(text: String) -> Self {
        // `canonical_key` turns the ID of a predefined network, such as `host`, into its name.
        match super::predefined::canonical_key(&text) {
            "host" => Self::Host,
            "none" => Self::None,
            "bridge" => Self::Bridge,
            key => match key.parse() {
                Ok(id) => Self::Id(id),
                Err(_) => Self::Unresolved(text),
            },
        }
    }
}

impl From<&str> for NetworkTarget {
    fn from(text: &str) -> Self {
        text.to_owned().into()
    }
}

impl From<NetworkTarget> for String {
    fn from(target: NetworkTarget) -> Self {
        target.to_string()
    }
}

impl Default for NetworkTarget {
    /// For an attachment whose JSON has no target. The empty name matches no network.
    fn default() -> Self {
        Self::Unresolved(String::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn network_targets_keep_their_text() {
        let id = NetworkId::from_number(7);
        for (text, expected) in [
            (id.as_str(), NetworkTarget::Id(id)),
            ("host", NetworkTarget::Host),
            ("none", NetworkTarget::None),
            ("bridge", NetworkTarget::Bridge),
            ("web", NetworkTarget::Unresolved("web".to_owned())),
            ("", NetworkTarget::default()),
        ] {
            assert_eq!(NetworkTarget::from(text), expected);
            assert_eq!(expected.to_string(), text);
        }
    }
}
