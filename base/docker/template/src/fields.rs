//! Finds out which fields a template reads.

use crate::Template;
use crate::parse::{Node, OperandKind, Pipeline};

impl Template {
    /// Whether the template names this field anywhere, as `{{.State}}` names `State`.
    #[must_use]
    pub fn uses_field(&self, name: &str) -> bool {
        is_in_nodes(name, &self.nodes)
    }
}

fn is_in_nodes(name: &str, nodes: &[Node]) -> bool {
    let is_in_block =
        |head: &Pipeline, body: &[Node]| is_in_pipeline(name, head) || is_in_nodes(name, body);
    nodes.iter().any(|node| match node {
        Node::Text(_) => false,
        Node::Output(pipeline) => is_in_pipeline(name, pipeline),
        Node::If { branches, otherwise } => {
            branches.iter().any(|(head, body)| is_in_block(head, body))
                || is_in_nodes(name, otherwise)
        }
        Node::With { pipeline, body, otherwise } | Node::Range { pipeline, body, otherwise } => {
            is_in_block(pipeline, body) || is_in_nodes(name, otherwise)
        }
    })
}

fn is_in_pipeline(name: &str, pipeline: &Pipeline) -> bool {
    pipeline.commands.iter().flat_map(|command| &command.operands).any(|operand| {
        operand.fields.iter().any(|field| field == name)
            || matches!(&operand.kind, OperandKind::Group(inner) if is_in_pipeline(name, inner))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_found_in_blocks_but_not_in_text() {
        for (text, expected) in [
            ("{{.State}}", true),
            ("{{if not (eq .State \"lost\")}}x{{end}}", true),
            ("{{with .Name}}{{else}}{{$.State}}{{end}}", true),
            (".State {{.States}}", false),
        ] {
            assert_eq!(Template::parse(text).unwrap().uses_field("State"), expected, "{text}");
        }
    }
}
