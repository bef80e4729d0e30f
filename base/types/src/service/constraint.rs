//! Placement constraints: parsing of `key == value`, and matching against nodes.

use std::net::IpAddr;
use std::str::FromStr;

use ipnet::IpNet;

use crate::Node;
use crate::node::NodeDescription;
use crate::platform::same_architecture;
use crate::text::{Text, Value};

const NODE_LABEL_PREFIX: &str = "node.labels.";
const ENGINE_LABEL_PREFIX: &str = "engine.labels.";

/// Characters that a value may contain besides letters, digits and spaces. As in Swarm, they are
/// compared literally, and are no wildcards.
const VALUE_SYMBOLS: &str = ":-_.*()?+[]\\^$|/";

/// A condition for the nodes of a task, such as `node.role==worker`. An invalid one excludes all.
pub type Constraint = Text<Condition>;

/// The parsed text of a [`Constraint`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Condition {
    key: Key,
    operator: Operator,
    /// The right side of the operator.
    expected: String,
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
        let (operator, key, value) = match (text.split_once("=="), text.split_once("!=")) {
            (Some((key, value)), _) => (Operator::Equal, key, value),
            (None, Some((key, value))) => (Operator::NotEqual, key, value),
            (None, None) => return Err(ConstraintError::Operator { constraint: constraint() }),
        };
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
        Ok(Self { key: Key::named(key), operator, expected: value.to_owned() })
    }
}

/// Allows [`Text`] to keep the user's text, and to return the parsed condition from `value()`.
impl Value for Condition {}

fn is_key(key: &str) -> bool {
    let mut chars = key.chars();
    let has_valid_start =
        chars.next().is_some_and(|character| character.is_ascii_alphabetic() || character == '_');
    let rest = chars.as_str();
    has_valid_start
        && !rest.is_empty()
        && rest.chars().all(|character| {
            character.is_ascii_alphanumeric() || matches!(character, '-' | '_' | '.')
        })
}

fn is_value(value: &str) -> bool {
    let allowed = |character: char| {
        character.is_ascii_alphanumeric()
            || character.is_ascii_whitespace()
            || VALUE_SYMBOLS.contains(character)
    };
    !value.is_empty() && value.chars().all(allowed)
}

impl Key {
    fn named(key: &str) -> Self {
        let label_name = |prefix: &str| {
            let (head, name) = key.split_at_checked(prefix.len())?;
            (head.eq_ignore_ascii_case(prefix) && !name.is_empty()).then(|| name.to_owned())
        };
        if let Some(name) = label_name(NODE_LABEL_PREFIX) {
            return Self::NodeLabel(name);
        }
        if let Some(name) = label_name(ENGINE_LABEL_PREFIX) {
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

    /// True if `node` fulfills the constraint. Properties that it has not reported count as empty.
    pub fn matches(&self, node: &Node) -> bool {
        self.value().is_ok_and(|condition| condition.matches(node))
    }
}

impl Condition {
    fn matches(&self, node: &Node) -> bool {
        let reported =
            |field: fn(&NodeDescription) -> &str| node.description.as_ref().map_or("", field);
        let equals = |actual: &str| self.expected.eq_ignore_ascii_case(actual);
        let label_equals = |label: Option<&String>| equals(label.map_or("", String::as_str));
        let is_equal = match &self.key {
            Key::NodeId => equals(node.id.as_str()),
            Key::Hostname => equals(reported(|description| &description.hostname)),
            Key::Ip => match self.covers(node.status.addr) {
                Some(is_covered) => is_covered,
                None => return false,
            },
            Key::Role => equals(&node.role.to_string()),
            Key::Os => equals(reported(|description| &description.platform.os)),
            Key::Arch => same_architecture(
                &self.expected,
                reported(|description| &description.platform.architecture),
            ),
            Key::NodeLabel(name) => label_equals(node.spec.labels.get(name)),
            Key::EngineLabel(name) => {
                let labels =
                    node.description.as_ref().map(|description| &description.engine_labels);
                label_equals(labels.and_then(|labels| labels.get(name)))
            }
            Key::Unknown => return false,
        };
        match self.operator {
            Operator::Equal => is_equal,
            Operator::NotEqual => !is_equal,
        }
    }

    /// True if `addr` is the expected address, or in the expected network. `None` if the expected
    /// text is neither, because then the constraint never matches.
    fn covers(&self, addr: Option<IpAddr>) -> Option<bool> {
        let addr = addr.map(|addr| addr.to_canonical());
        if let Ok(wanted) = self.expected.parse::<IpAddr>() {
            return Some(addr == Some(wanted.to_canonical()));
        }
        let (start, prefix_len) = self.expected.split_once('/')?;
        // `parse` alone would also accept a sign.
        if !prefix_len.bytes().all(|byte| byte.is_ascii_digit()) {
            return None;
        }
        let network = IpNet::new(start.parse().ok()?, prefix_len.parse().ok()?).ok()?;
        Some(addr.is_some_and(|addr| network.contains(&addr)))
    }
}

/// True if `node` fulfills all constraints.
#[must_use]
pub fn all_match(constraints: &[Constraint], node: &Node) -> bool {
    constraints.iter().all(|constraint| constraint.matches(node))
}

#[cfg(test)]
mod tests;
