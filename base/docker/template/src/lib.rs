//! Go templates: fields, variables, `if`, `range`, `with`, pipelines and Docker's functions.
//!
//! - [`Template::execute`] renders JSON, for `--format`. A missing field is an error that lists the
//!   valid fields. In maps with user-defined keys (labels), a missing key results in Go's
//!   `<no value>`.
//! - [`Template::fill`] replaces fields and simple calls only, for specs, secrets and configs. It
//!   has no loops that could inflate the result, and leaves no copies of secrets in memory.
//! - [`task`] expands the placeholders in a task's spec, such as `{{.Service.Name}}`.

mod eval;
mod fields;
mod fill;
mod functions;
mod lex;
mod parse;
pub mod task;

use serde_json::Value;

pub use fill::Placeholder;
use parse::Node;

/// A parsed template.
#[derive(Clone, Debug)]
pub struct Template {
    nodes: Vec<Node>,
}

/// Syntax or execution error of a template.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("template: {problem} (at character {})", at + 1)]
pub struct TemplateError {
    /// Position in characters, counted from 0.
    at: usize,
    problem: String,
}

impl TemplateError {
    fn new(at: usize, problem: impl Into<String>) -> Self {
        Self { at, problem: problem.into() }
    }
}

impl Template {
    pub fn parse(text: &str) -> Result<Self, TemplateError> {
        Ok(Self { nodes: parse::template(lex::tokens(text)?)? })
    }

    pub fn execute(&self, data: &Value) -> Result<String, TemplateError> {
        eval::execute(&self.nodes, data)
    }
}

#[cfg(test)]
mod tests;
