//! Conversions between protobuf messages and domain types. Encoding cannot fail; decoding errors
//! name the field.

mod access;
mod backup;
mod change_plan;
mod check;
mod cluster;
mod container;
mod content;
mod deployment;
mod endpoint_table;
mod event;
mod field;
mod local;
mod logs;
mod message;
mod network;
mod node;
mod route;
mod saving;
mod service;
mod stack;
mod status;
mod task;
mod usage;
mod view;
mod volume_move;
mod volume_owner;
mod volume_trash;
mod volume_view;

pub use event::{decode_event, encode_event};
pub use task::{decode_task_with_spec, encode_task_without_spec};
pub use view::{MoveView, NodeView, ServiceView};

use types::Meta;

use crate::objects;
use field::{Field, decode};
use message::messages;

/// A message with an invalid field.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct ConvertError {
    /// Path of the field as in the `.proto` files, such as `spec.task`; empty for the value itself.
    pub field: String,
    pub problem: String,
}

impl ConvertError {
    pub fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into() }
    }

    /// An error of a value itself. The message that contains it adds the name of the field.
    fn unnamed(problem: impl std::fmt::Display) -> Self {
        Self::new("", problem.to_string())
    }

    /// The same error, in the field `name` of an outer message.
    fn within(self, name: &str) -> Self {
        let field = match self.field.as_str() {
            "" => name.to_owned(),
            inner => format!("{name}.{inner}"),
        };
        Self { field, ..self }
    }
}

// Generates `From` and `TryFrom` between the domain type on the left and the message on the right.
// With `default`, an unset field of this type decodes as `Meta::default()`.
messages! {
    default Meta = objects::Meta { version, created_at, updated_at, created_version }
}
