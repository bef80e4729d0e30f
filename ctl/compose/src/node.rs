//! The tree of a YAML file: each [`Node`] is a value with its position in the file.

use indexmap::IndexMap;

use crate::problem::Position;

/// A YAML value.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// Where the value is in the file; for a value in a map, where its key is.
    pub(crate) position: Position,
    pub(crate) tag: Tag,
    pub(crate) value: Value,
    /// Whether the file has a text without quotes or a type. Merging does not keep this.
    pub(crate) is_plain: bool,
}

pub(crate) type Map = IndexMap<String, Node>;

#[derive(Clone, Debug)]
pub(crate) enum Value {
    Null,
    /// A text, a number or a boolean, as written. The code that reads its key decides the type.
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

/// How a value is merged with that of earlier files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Tag {
    #[default]
    Merge,
    /// `!reset`: remove the earlier value.
    Reset,
    /// `!override`: replace the earlier value.
    Override,
}

impl Node {
    pub(crate) fn new(position: &Position, value: Value) -> Self {
        Self { position: position.clone(), tag: Tag::default(), value, is_plain: false }
    }

    pub(crate) fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }

    pub(crate) fn map(&self) -> Option<&Map> {
        match &self.value {
            Value::Map(map) => Some(map),
            Value::Null | Value::Text(_) | Value::List(_) => None,
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&Node> {
        self.map()?.get(key)
    }

    /// The cost of this tree in the [`crate::yaml::Budget`], which keeps aliases from exhausting
    /// memory: one for each value, and more for long texts.
    pub(crate) fn cost(&self) -> usize {
        1 + match &self.value {
            Value::Null => 0,
            Value::Text(text) => text.len() / crate::yaml::TEXT_BYTES_PER_VALUE,
            Value::List(items) => items.iter().map(Self::cost).sum(),
            Value::Map(map) => map.values().map(Self::cost).sum(),
        }
    }
}
