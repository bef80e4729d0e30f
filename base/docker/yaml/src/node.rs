//! The tree of a YAML file: each [`Node`] is a value with its position in the file.

use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::Arc;

use indexmap::IndexMap;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct SourceFile {
    /// Name as given by the user.
    pub name: String,
    /// Directory at which relative paths in the file start.
    pub directory: PathBuf,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    pub file: Arc<SourceFile>,
    /// From 1; 0 for the whole file.
    pub line: u32,
    /// From 1.
    pub column: u32,
}

impl Position {
    pub fn whole_file(name: &str) -> Self {
        let file = SourceFile { name: name.to_owned(), directory: PathBuf::new() };
        Self { file: Arc::new(file), line: 0, column: 0 }
    }

    pub fn file(&self) -> &str {
        &self.file.name
    }

    pub fn line(&self) -> u32 {
        self.line
    }
}

impl Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => f.write_str(&self.file.name),
            line => write!(f, "{}:{line}:{}", self.file.name, self.column),
        }
    }
}

/// A YAML value.
#[derive(Clone, Debug)]
pub struct Node {
    /// Where the value is in the file; for a value in a map, where its key is.
    pub position: Position,
    pub tag: Tag,
    pub value: Value,
    /// Whether the file has a text without quotes or a type. Merging does not keep this.
    pub is_plain: bool,
}

pub type Map = IndexMap<String, Node>;

#[derive(Clone, Debug)]
pub enum Value {
    Null,
    /// A text, a number or a boolean, as written. The code that reads its key decides the type.
    Text(String),
    List(Vec<Node>),
    Map(Map),
}

/// How a value is merged with that of earlier files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Tag {
    #[default]
    Merge,
    /// `!reset`: remove the earlier value.
    Reset,
    /// `!override`: replace the earlier value.
    Override,
}

impl Node {
    pub fn new(position: &Position, value: Value) -> Self {
        Self { position: position.clone(), tag: Tag::default(), value, is_plain: false }
    }

    pub fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Text(text) => Some(text),
            Value::Null | Value::List(_) | Value::Map(_) => None,
        }
    }

    pub fn map(&self) -> Option<&Map> {
        match &self.value {
            Value::Map(map) => Some(map),
            Value::Null | Value::Text(_) | Value::List(_) => None,
        }
    }

    pub fn get(&self, key: &str) -> Option<&Node> {
        self.map()?.get(key)
    }

    /// The cost of this tree in the [`crate::Budget`], which keeps aliases from exhausting
    /// memory: one for each value, and more for long texts.
    pub fn cost(&self) -> usize {
        1 + match &self.value {
            Value::Null => 0,
            Value::Text(text) => text.len() / crate::TEXT_BYTES_PER_VALUE,
            Value::List(items) => items.iter().map(Self::cost).sum(),
            Value::Map(map) => map.values().map(Self::cost).sum(),
        }
    }
}
