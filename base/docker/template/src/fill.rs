//! Replaces placeholders in texts that can be secret. A quoted text is copied as it is, so
//! `{{"{{"}}` results in `{{`.

use serde_json::Value;
use zeroize::Zeroizing;

use crate::parse::{Node, Operand, OperandKind, Pipeline};
use crate::{Template, TemplateError};

/// A placeholder in a template for [`Template::fill`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Placeholder<'a> {
    /// A field, such as `.Task.Slot`.
    Field(String),
    /// The name of a function and its quoted argument, such as `secret "db"`.
    Call(&'a str, &'a str),
}

impl Template {
    /// Replaces each placeholder with its value.
    ///
    /// # Errors
    /// The template contains more than text, fields and functions with one quoted text, or
    /// `value_of` fails.
    pub fn fill<E: From<TemplateError>>(
        &self,
        mut value_of: impl FnMut(Placeholder<'_>) -> Result<Zeroizing<String>, E>,
    ) -> Result<Zeroizing<String>, E> {
        let mut pieces = Vec::with_capacity(self.nodes.len());
        for node in &self.nodes {
            pieces.push(match node {
                Node::Text(text) => text.clone(),
                Node::Output(pipeline) => {
                    let operands = single_command(pipeline)?;
                    if let [only] = operands
                        && let Some(text) = literal(only)
                    {
                        Zeroizing::new(text.to_owned())
                    } else {
                        value_of(placeholder(operands, pipeline.at)?)?
                    }
                }
                // The error points at the start of the template, because blocks have no position.
                Node::If { .. } | Node::With { .. } | Node::Range { .. } => {
                    return Err(TemplateError::new(0, "blocks are not supported here").into());
                }
            });
        }
        // Allocated with the final size, because growing would leave copies of secrets in memory.
        let length = pieces.iter().map(|piece| piece.len()).sum();
        let mut whole = Zeroizing::new(String::with_capacity(length));
        for piece in &pieces {
            whole.push_str(piece);
        }
        Ok(whole)
    }
}

fn unsupported(at: usize) -> TemplateError {
    let problem = "only fields and functions with one quoted text are supported here";
    TemplateError::new(at, problem)
}

/// The operands of a pipeline with a single command.
fn single_command(pipeline: &Pipeline) -> Result<&[Operand], TemplateError> {
    match (&pipeline.variables[..], &pipeline.commands[..]) {
        ([], [command]) => Ok(&command.operands),
        _ => Err(unsupported(pipeline.at)),
    }
}

/// Interprets the operands between one `{{` and `}}`. `at` is their position, for errors.
fn placeholder(operands: &[Operand], at: usize) -> Result<Placeholder<'_>, TemplateError> {
    let field_path = |operand: &Operand| {
        let is_field = matches!(operand.kind, OperandKind::Dot) && !operand.fields.is_empty();
        is_field.then(|| format!(".{}", operand.fields.join(".")))
    };
    let (function, arguments) = match operands {
        [only] => return field_path(only).map(Placeholder::Field).ok_or(unsupported(at)),
        [function, arguments @ ..] => (function, arguments),
        [] => return Err(unsupported(at)),
    };
    let OperandKind::Function(name) = &function.kind else { return Err(unsupported(at)) };
    match (arguments, arguments.last().and_then(literal)) {
        // A field of the result, as in `secret.X "a"`, is not supported.
        ([_], Some(argument)) if function.fields.is_empty() => {
            Ok(Placeholder::Call(name, argument))
        }
        // `index .Labels "a.b"` selects a label whose name contains dots, and counts as a field.
        ([map, _], Some(key)) if name == "index" => {
            let map_path = field_path(map).ok_or(unsupported(at))?;
            Ok(Placeholder::Field(format!("{map_path}.{key}")))
        }
        _ => Err(unsupported(at)),
    }
}

/// The text of a quoted operand; `None` if a field follows it, as in `"a".X`.
fn literal(operand: &Operand) -> Option<&str> {
    match &operand.kind {
        OperandKind::Literal(Value::String(text)) if operand.fields.is_empty() => Some(text),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The text with each placeholder in angle brackets.
    fn fill(text: &str) -> Result<Zeroizing<String>, TemplateError> {
        Template::parse(text)?.fill(|placeholder| {
            Ok(Zeroizing::new(match placeholder {
                Placeholder::Field(path) => format!("<{path}>"),
                Placeholder::Call(function, argument) => format!("<{function} {argument}>"),
            }))
        })
    }

    #[test]
    fn placeholders_are_replaced() {
        for (text, expected) in [
            ("", ""),
            ("plain } { é", "plain } { é"),
            ("a{{.B}}c{{ .D.E }}", "a<.B>c<.D.E>"),
            ("{{secret \"x y\"}}{{ env `Z` }}", "<secret x y><env Z>"),
            ("a {{- /* no */ -}} b", "ab"),
            ("{{\"{{\"}}.A}} {{`{{.B}}`}}", "{{.A}} {{.B}}"),
            ("{{index .A.B \"c.d/e\"}}", "<.A.B.c.d/e>"),
        ] {
            assert_eq!(fill(text).unwrap().as_str(), expected, "{text}");
        }
    }

    #[test]
    fn other_actions_are_refused() {
        let unsupported = "only fields and functions with one quoted text are supported here";
        for (text, expected) in [
            ("{{.A | upper}}", unsupported),
            ("{{.}}", unsupported),
            ("{{secret .A}}", unsupported),
            ("{{$x := .A}}", unsupported),
            ("{{secret \"a\" \"b\"}}", unsupported),
            ("{{if .A}}{{end}}", "blocks are not supported here"),
            ("example {{.A", "\"{{\" is not closed by \"}}\" (at character 9)"),
        ] {
            let error = fill(text).unwrap_err().to_string();
            assert!(error.starts_with("template: "), "{text}: {error}");
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
