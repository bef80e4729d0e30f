//! Executes Go templates. As in Go, "dot" is the current value, which `{{.}}` prints.

use serde_json::Value;

use super::TemplateError;
use super::functions;
use super::parse::{Command, Node, Operand, OperandKind, Pipeline};

/// Maps with user-defined keys, in which a missing key is valid.
const USER_MAPS: [&str; 1] = ["Labels"];
/// The fields for the modes of a service. It has only one of them; the other evaluates to null and
/// is not an error, which lets templates test for it.
const SERVICE_MODES: [&str; 2] = ["Global", "Replicated"];

/// Executes the nodes of a template with `data` as dot.
pub(super) fn execute(nodes: &[Node], data: &Value) -> Result<String, TemplateError> {
    let mut execution =
        Execution { out: String::new(), variables: vec![(String::new(), data.clone())] };
    execution.nodes(nodes, data)?;
    Ok(execution.out)
}

struct Execution {
    out: String,
    /// The innermost variable is last. `$` has an empty name.
    variables: Vec<(String, Value)>,
}

type Evaluated = Result<Value, TemplateError>;

impl Execution {
    fn nodes(&mut self, nodes: &[Node], dot: &Value) -> Result<(), TemplateError> {
        for node in nodes {
            self.node(node, dot)?;
        }
        Ok(())
    }

    /// Executes a block, and then removes its variables. The first `outer` variables stay.
    fn scope(&mut self, nodes: &[Node], dot: &Value, outer: usize) -> Result<(), TemplateError> {
        let result = self.nodes(nodes, dot);
        self.variables.truncate(outer);
        result
    }

    fn node(&mut self, node: &Node, dot: &Value) -> Result<(), TemplateError> {
        let outer_count = self.variables.len();
        match node {
            Node::Text(text) => self.out.push_str(text),
            Node::Output(pipeline) => {
                let value = self.pipeline(pipeline, dot)?;
                if pipeline.variables.is_empty() {
                    self.out.push_str(&functions::text(&value));
                }
            }
            Node::If { branches, otherwise } => {
                for (condition, body) in branches {
                    if functions::is_true(&self.pipeline(condition, dot)?) {
                        return self.scope(body, dot, outer_count);
                    }
                }
                return self.scope(otherwise, dot, outer_count);
            }
            Node::With { pipeline, body, otherwise } => {
                let value = self.pipeline(pipeline, dot)?;
                if functions::is_true(&value) {
                    return self.scope(body, &value, outer_count);
                }
                return self.scope(otherwise, dot, outer_count);
            }
            Node::Range { pipeline, body, otherwise } => {
                return self.range(pipeline, body, otherwise, dot);
            }
        }
        Ok(())
    }

    fn range(
        &mut self,
        pipeline: &Pipeline,
        body: &[Node],
        otherwise: &[Node],
        dot: &Value,
    ) -> Result<(), TemplateError> {
        let outer_count = self.variables.len();
        let items: Vec<(Value, Value)> = match self.commands(pipeline, dot)? {
            Value::Array(items) => {
                items.into_iter().enumerate().map(|(i, item)| (Value::from(i), item)).collect()
            }
            Value::Object(map) => {
                let mut items: Vec<_> = map.into_iter().collect();
                items.sort_by(|(a, _), (b, _)| a.cmp(b));
                items.into_iter().map(|(key, item)| (Value::from(key), item)).collect()
            }
            Value::Null => vec![],
            value @ (Value::Bool(_) | Value::Number(_) | Value::String(_)) => {
                let problem = format!("range cannot iterate over {}", functions::kind(&value));
                return Err(TemplateError::new(pipeline.at, problem));
            }
        };
        if items.is_empty() {
            return self.scope(otherwise, dot, outer_count);
        }
        for (key, item) in items {
            match pipeline.variables.as_slice() {
                [] => {}
                [item_name] => self.variables.push((item_name.clone(), item.clone())),
                [key_name, item_name, ..] => {
                    self.variables.push((key_name.clone(), key));
                    self.variables.push((item_name.clone(), item.clone()));
                }
            }
            self.scope(body, &item, outer_count)?;
        }
        Ok(())
    }

    /// Evaluates a pipeline and sets its variable, if any.
    fn pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Evaluated {
        let value = self.commands(pipeline, dot)?;
        match pipeline.variables.as_slice() {
            [] => {}
            [name] if pipeline.is_assignment => {
                let known = self.variables.iter_mut().rev().find(|(known, _)| known == name);
                match known {
                    Some((_, stored)) => *stored = value.clone(),
                    None => return Err(undefined(pipeline.at, name)),
                }
            }
            [name] => self.variables.push((name.clone(), value.clone())),
            _ => {
                let problem = "only range can declare two variables";
                return Err(TemplateError::new(pipeline.at, problem));
            }
        }
        Ok(value)
    }

    /// Evaluates a pipeline without setting its variables.
    fn commands(&mut self, pipeline: &Pipeline, dot: &Value) -> Evaluated {
        let mut piped = None;
        for command in &pipeline.commands {
            piped = Some(self.command(command, piped, dot)?);
        }
        Ok(piped.unwrap_or(Value::Null))
    }

    fn command(&mut self, command: &Command, piped: Option<Value>, dot: &Value) -> Evaluated {
        let (first, rest) =
            command.operands.split_first().expect("the parser rejects empty commands");
        if let OperandKind::Function(name) = &first.kind {
            let mut arguments = rest
                .iter()
                .map(|operand| self.operand(operand, dot))
                .collect::<Result<Vec<_>, _>>()?;
            arguments.extend(piped);
            let value = functions::call(name, &arguments)
                .map_err(|problem| TemplateError::new(first.at, problem))?;
            return access_fields(value, &first.fields, first.at);
        }
        // `.Label "name"` is the only field with an argument, because it is a method in Docker.
        if let (OperandKind::Dot, [name], [label]) = (&first.kind, &first.fields[..], rest)
            && name == "Label"
        {
            let label = functions::text(&self.operand(label, dot)?);
            return Ok(functions::label(dot, &label).into());
        }
        if !rest.is_empty() || piped.is_some() {
            let problem = "this is not a function: it takes no arguments";
            return Err(TemplateError::new(first.at, problem));
        }
        self.operand(first, dot)
    }

    fn operand(&mut self, operand: &Operand, dot: &Value) -> Evaluated {
        let value = match &operand.kind {
            OperandKind::Dot => dot.clone(),
            OperandKind::Literal(value) => value.clone(),
            OperandKind::Variable(name) => {
                let known = self.variables.iter().rev().find(|(known, _)| known == name);
                known.map(|(_, value)| value.clone()).ok_or_else(|| undefined(operand.at, name))?
            }
            OperandKind::Function(name) => functions::call(name, &[])
                .map_err(|problem| TemplateError::new(operand.at, problem))?,
            OperandKind::Group(pipeline) => self.commands(pipeline, dot)?,
        };
        access_fields(value, &operand.fields, operand.at)
    }
}

fn undefined(at: usize, name: &str) -> TemplateError {
    TemplateError::new(at, format!("variable ${name} is not defined"))
}

/// Follows a chain of fields such as `.Spec.Name`. `at` is its position, for errors.
fn access_fields(mut value: Value, fields: &[String], at: usize) -> Evaluated {
    let mut path = String::new();
    for (index, field) in fields.iter().enumerate() {
        value = match value {
            Value::Object(mut map) => match map.shift_remove(field) {
                Some(value) => value,
                None if index > 0 && USER_MAPS.contains(&fields[index - 1].as_str()) => Value::Null,
                None if SERVICE_MODES.contains(&field.as_str()) => Value::Null,
                None => {
                    let mut known: Vec<&str> = map.keys().map(String::as_str).collect();
                    known.sort_unstable();
                    let known = known.join(", ");
                    let problem = format!("no field {path}.{field}: valid fields are {known}");
                    return Err(TemplateError::new(at, problem));
                }
            },
            Value::Null => {
                let problem = format!("no field {path}.{field}: {path} has no value here");
                return Err(TemplateError::new(at, problem));
            }
            value => {
                let problem =
                    format!("no field {path}.{field}: {path} is {}", functions::kind(&value));
                return Err(TemplateError::new(at, problem));
            }
        };
        path = format!("{path}.{field}");
    }
    Ok(value)
}
