//! Reads YAML into a tree of values with positions, for Compose files and descriptions of devices.

mod node;
mod parse;

pub use node::{Map, Node, Position, SourceFile, Tag, Value};
pub use parse::{Budget, TEXT_BYTES_PER_VALUE, documents};
