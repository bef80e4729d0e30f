//! Conversions between protobuf messages and domain types. Encoding cannot fail; decoding errors
//! name the field.

mod access;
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
mod service;
mod stack;
mod task;
mod view;
mod volume_move;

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
    /// Path of the field, with the names of the `.proto` files, such as `spec.task.networks`.
    pub field: String,
    pub problem: String,
}

impl ConvertError {
    /// Creates an error for a field.
    pub fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into() }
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

// Converts these fields both ways. An absent message decodes as the `default` value.
messages! {
    default Meta = objects::Meta { version, created_at, updated_at }
}
