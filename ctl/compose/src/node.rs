//! Values of a file with their positions.

use indexmap::IndexMap;

use crate::problem::Position;

/// A value, and the position of its key or, in a list, of itself.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub(crate) position: Position,
    pub(crate) tag: Tag,
    pub(crate) value: Value,
}

/// Keys with their values, in the order of the file.
pub(crate) type Map = IndexMap<String, Node>;

#[derive(Clone, Debug)]
pub(crate) enum Value {
    Null,
    /// A text, a number or a boolean, as written. The key decides which one it is.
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
        Self { position: position.clone(), tag: Tag::default(), value }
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

    /// The value of a key, if this is a map that has it.
    pub(crate) fn get(&self, key: &str) -> Option<&Node> {
        self.map()?.get(key)
    }

    /// The cost of this tree in a `yaml::Budget`: one for each value, and more for long texts.
    pub(crate) fn count(&self) -> usize {
        1 + match &self.value {
            Value::Null => 0,
            Value::Text(text) => text.len() / crate::yaml::TEXT_BYTES_PER_VALUE,
            Value::List(items) => items.iter().map(Self::count).sum(),
            Value::Map(map) => map.values().map(Self::count).sum(),
        }
    }
}
