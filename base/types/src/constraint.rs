//! Placement constraints: parsing of `key == value`, and matching against nodes.

use std::net::IpAddr;
use std::str::FromStr;

use crate::Node;
use crate::node::NodeDescription;
use crate::platform::same_architecture;
use crate::text::{Text, Value};

const NODE_LABEL_PREFIX: &str = "node.labels.";
const ENGINE_LABEL_PREFIX: &str = "engine.labels.";

/// Characters that a value may contain besides letters, digits and spaces. As in Swarm, they are
/// compared literally, and are no wildcards.
const VALUE_SYMBOLS: &str = ":-_.*()?+[]\\^$|/";

/// A condition that a node must fulfill to run a task, such as `node.role==worker`. An invalid one
/// excludes every node.
pub type Constraint = Text<Condition>;

/// The parsed text of a [`Constraint`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    key: Key,
    operator: Operator,
    value: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Key {
    NodeId,
    Hostname,
    Ip,
    Role,
    Os,
    Arch,
    /// Label of the node object; the label name is case-sensitive.
    NodeLabel(String),
    /// Label of the daemon; the label name is case-sensitive.
    EngineLabel(String),
    /// An unknown key. It never matches, regardless of the operator, as in Swarm.
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
}

/// A syntax error in a constraint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConstraintError {
    #[error(
        "constraint {constraint:?} has no operator: expected == or !=, as in node.role==worker"
    )]
    Operator { constraint: String },
    #[error(
        "key {key:?} in constraint {constraint:?} is invalid: expected at least two of letters, \
         digits, '-', '_' and '.', starting with a letter or '_'"
    )]
    Key { constraint: String, key: String },
    #[error(
        "value {value:?} in constraint {constraint:?} is invalid: expected at least one of \
         letters, digits, spaces and {VALUE_SYMBOLS}"
    )]
    Value { constraint: String, value: String },
}

impl FromStr for Condition {
    type Err = ConstraintError;

    fn from_str(text: &str) -> Result<Self, ConstraintError> {
        let constraint = || text.to_owned();
        // Swarm searches for `==` first, so `a!=b==c` has the key `a!=b` and is invalid.
        let (operator, (key, value)) = [(Operator::Equal, "=="), (Operator::NotEqual, "!=")]
            .into_iter()
            .find_map(|(operator, sign)| Some((operator, text.split_once(sign)?)))
            .ok_or_else(|| ConstraintError::Operator { constraint: constraint() })?;
        let key = key.trim();
        let value = value.trim();
        if !is_key(key) {
            return Err(ConstraintError::Key { constraint: constraint(), key: key.to_owned() });
        }
        if !is_value(value) {
            return Err(ConstraintError::Value {
                constraint: constraint(),
                value: value.to_owned(),
            });
        }
        Ok(Self { key: Key::named(key), operator, value: value.to_owned() })
    }
}

impl Value for Condition {}

fn is_key(key: &str) -> bool {
    let mut chars = key.chars();
    let has_valid_start = chars.next().is_some_and(|c| c.is_ascii_alphabetic() || c == '_');
    let rest = chars.as_str();
    has_valid_start
        && !rest.is_empty()
        && rest.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
}

fn is_value(value: &str) -> bool {
    let allowed =
        |c: char| c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || VALUE_SYMBOLS.contains(c);
    !value.is_empty() && value.chars().all(allowed)
}

impl Key {
    fn named(key: &str) -> Self {
        let label = |prefix: &str| {
            let (head, name) = key.split_at_checked(prefix.len())?;
            (head.eq_ignore_ascii_case(prefix) && !name.is_empty()).then(|| name.to_owned())
        };
        if let Some(name) = label(NODE_LABEL_PREFIX) {
            return Self::NodeLabel(name);
        }
        if let Some(name) = label(ENGINE_LABEL_PREFIX) {
            return Self::EngineLabel(name);
        }
        match key.to_ascii_lowercase().as_str() {
            "node.id" => Self::NodeId,
            "node.hostname" => Self::Hostname,
            "node.ip" => Self::Ip,
            "node.role" => Self::Role,
            "node.platform.os" => Self::Os,
            "node.platform.arch" => Self::Arch,
            _ => Self::Unknown,
        }
    }
}

impl Constraint {
    /// False if the key is unknown. Such a constraint excludes every node.
    pub fn has_known_key(&self) -> bool {
        self.value().is_ok_and(|condition| condition.key != Key::Unknown)
    }

    /// True if it selects one node by its ID or hostname.
    pub fn names_node(&self) -> bool {
        self.value().is_ok_and(|condition| {
            matches!(condition.key, Key::NodeId | Key::Hostname)
                && condition.operator == Operator::Equal
        })
    }

    /// True if `node` fulfills the constraint. Properties that the node has not reported yet count
    /// as empty.
    pub fn matches(&self, node: &Node) -> bool {
        self.value().is_ok_and(|condition| condition.matches(node))
    }
}

impl Condition {
    fn matches(&self, node: &Node) -> bool {
        let reported =
            |field: fn(&NodeDescription) -> &str| node.description.as_ref().map_or("", field);
        match &self.key {
            Key::NodeId => self.holds(self.equals(node.id.as_str())),
            Key::Hostname => self.holds(self.equals(reported(|description| &description.hostname))),
            Key::Ip => self.covers(node.status.addr).is_some_and(|covers| self.holds(covers)),
            Key::Role => self.holds(self.equals(&node.role.to_string())),
            Key::Os => self.holds(self.equals(reported(|description| &description.platform.os))),
            Key::Arch => self.holds(same_architecture(
                &self.value,
                reported(|description| &description.platform.architecture),
            )),
            Key::NodeLabel(name) => {
                self.holds(self.equals(node.spec.labels.get(name).map_or("", String::as_str)))
            }
            Key::EngineLabel(name) => {
                let labels =
                    node.description.as_ref().map(|description| &description.engine_labels);
                let value = labels.and_then(|labels| labels.get(name));
                self.holds(self.equals(value.map_or("", String::as_str)))
            }
            Key::Unknown => false,
        }
    }

    /// Applies the operator to the result of a comparison for equality.
    fn holds(&self, equal: bool) -> bool {
        match self.operator {
            Operator::Equal => equal,
            Operator::NotEqual => !equal,
        }
    }

    fn equals(&self, value: &str) -> bool {
        self.value.eq_ignore_ascii_case(value)
    }

    /// True if `addr` is in the value, which is an address or a network. `None` if the value is
    /// neither, because then the constraint never matches.
    fn covers(&self, addr: Option<IpAddr>) -> Option<bool> {
        let addr = addr.map(|addr| addr.to_canonical());
        if let Ok(wanted) = self.value.parse::<IpAddr>() {
            return Some(addr == Some(wanted.to_canonical()));
        }
        let (network, prefix_len) = self.value.split_once('/')?;
        let network: IpAddr = network.parse().ok()?;
        // `parse` alone would also accept a sign.
        if !prefix_len.bytes().all(|b| b.is_ascii_digit()) {
            return None;
        }
        let prefix_len: u32 = prefix_len.parse().ok()?;
        match (network, addr) {
            (IpAddr::V4(_), _) if prefix_len > 32 => None,
            (IpAddr::V6(_), _) if prefix_len > 128 => None,
            (IpAddr::V4(network), Some(IpAddr::V4(addr))) => {
                let mask = u32::MAX.checked_shl(32 - prefix_len).unwrap_or(0);
                Some(network.to_bits() & mask == addr.to_bits() & mask)
            }
            (IpAddr::V6(network), Some(IpAddr::V6(addr))) => {
                let mask = u128::MAX.checked_shl(128 - prefix_len).unwrap_or(0);
                Some(network.to_bits() & mask == addr.to_bits() & mask)
            }
            (IpAddr::V4(_) | IpAddr::V6(_), _) => Some(false),
        }
    }
}

/// True if `node` fulfills all constraints.
#[must_use]
pub fn all_match(constraints: &[Constraint], node: &Node) -> bool {
    constraints.iter().all(|constraint| constraint.matches(node))
}

#[cfg(test)]
mod tests;
