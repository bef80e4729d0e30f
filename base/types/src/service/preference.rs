//! Placement preferences: labels over which the scheduler spreads the tasks of a service.

use std::str::FromStr;

use crate::Node;
use crate::text::{Text, Value};

/// A label to spread tasks over, such as `node.labels.zone`: the user's text with the result of
/// parsing it. An invalid one has no effect, because its value is empty on every node.
pub type Preference = Text<SpreadLabel>;

/// The parsed text of a [`Preference`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SpreadLabel {
    /// Label of the node object.
    Node(String),
    /// Label of the daemon.
    Engine(String),
}

/// The text of a preference does not name a label.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid spread descriptor: use node.labels.NAME or engine.labels.NAME")]
pub struct PreferenceError(String);

impl FromStr for SpreadLabel {
    type Err = PreferenceError;

    fn from_str(text: &str) -> Result<Self, PreferenceError> {
        let name_after = |prefix| text.strip_prefix(prefix).filter(|name| !name.is_empty());
        name_after("node.labels.")
            .map(|name| Self::Node(name.to_owned()))
            .or_else(|| name_after("engine.labels.").map(|name| Self::Engine(name.to_owned())))
            .ok_or_else(|| PreferenceError(text.to_owned()))
    }
}

/// Allows the type to be used in [`Text`].
impl Value for SpreadLabel {}

impl Preference {
    /// Value of the label on a node. Nodes without the label share the empty value.
    pub fn value_on<'n>(&self, node: &'n Node) -> &'n str {
        let value = match self.value() {
            Ok(SpreadLabel::Node(name)) => node.spec.labels.get(name),
            Ok(SpreadLabel::Engine(name)) => {
                let description = node.description.as_ref();
                description.and_then(|description| description.engine_labels.get(name))
            }
            Err(_) => None,
        };
        value.map_or("", String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;
    use crate::node::NodeDescription;

    #[test]
    fn preferences_read_labels_and_keep_their_text() {
        let mut node = Node::new(NodeId::from_number(1));
        node.spec.labels.insert("zone".into(), "a".into());
        // `Some` has the value of the label on the node, and `None` marks an invalid preference.
        for (text, expected) in [
            ("node.labels.zone", Some("a")),
            ("node.labels.rack", Some("")),
            ("engine.labels.disk", Some("")),
            ("node.labels.", None),
            ("node.hostname", None),
            ("zone", None),
            ("", None),
        ] {
            let preference = Preference::from(text);
            assert_eq!(preference.value().is_ok(), expected.is_some(), "{text}");
            assert_eq!(preference.value_on(&node), expected.unwrap_or(""), "{text}");
            assert_eq!(preference.to_string(), text);
        }
        node.description = Some(NodeDescription {
            engine_labels: [("disk".to_owned(), "ssd".to_owned())].into(),
            ..NodeDescription::default()
        });
        assert_eq!(Preference::from("engine.labels.disk").value_on(&node), "ssd");
    }
}
