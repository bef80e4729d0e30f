//! Executes Go templates. As in Go, "dot" is the current value, which `{{.}}` prints.

use std::collections::BTreeMap;

use serde_json::Value;

use super::TemplateError;
use super::functions;
use super::parse::{Command, Node, Operand, OperandKind, Pipeline};

/// The field whose keys are defined by users, so that a missing key is not an error.
const LABELS_FIELD: &str = "Labels";
/// The fields for the modes of a service. A service has only one mode. The field of the other one
/// evaluates to null and is not an error, which lets templates test for it.
const SERVICE_MODES: [&str; 2] = ["Global", "Replicated"];

/// Executes the nodes of a template with `data` as dot.
pub(super) fn execute(nodes: &[Node], data: &Value) -> Result<String, TemplateError> {
    let mut execution =
        Execution { output: String::new(), variables: vec![(String::new(), data.clone())] };
    execution.run_nodes(nodes, data)?;
    Ok(execution.output)
}

struct Execution {
    output: String,
    /// Names and values, the innermost last. Names are stored without `$`, so that of `$` is empty.
    variables: Vec<(String, Value)>,
}

type Executed = Result<(), TemplateError>;
type Evaluated = Result<Value, TemplateError>;

impl Execution {
    fn run_nodes(&mut self, nodes: &[Node], dot: &Value) -> Executed {
        nodes.iter().try_for_each(|node| self.run_node(node, dot))
    }

    /// Executes a block, and then removes its variables. The first `outer_count` variables stay.
    fn run_scope(&mut self, nodes: &[Node], dot: &Value, outer_count: usize) -> Executed {
        let result = self.run_nodes(nodes, dot);
        self.variables.truncate(outer_count);
        result
    }

    fn run_node(&mut self, node: &Node, dot: &Value) -> Executed {
        let outer_count = self.variables.len();
        match node {
            Node::Text(text) => {
                self.output.push_str(text);
                Ok(())
            }
            Node::Output(pipeline) => {
                let value = self.eval_pipeline(pipeline, dot)?;
                // As in Go, an action that sets a variable prints nothing.
                if pipeline.variables.is_empty() {
                    self.output.push_str(&functions::to_text(&value));
                }
                Ok(())
            }
            Node::If { branches, otherwise } => {
                for (condition, body) in branches {
                    if functions::is_true(&self.eval_pipeline(condition, dot)?) {
                        return self.run_scope(body, dot, outer_count);
                    }
                }
                self.run_scope(otherwise, dot, outer_count)
            }
            Node::With { pipeline, body, otherwise } => match self.eval_pipeline(pipeline, dot)? {
                value if functions::is_true(&value) => self.run_scope(body, &value, outer_count),
                _ => self.run_scope(otherwise, dot, outer_count),
            },
            Node::Range { pipeline, body, otherwise } => {
                self.run_range(pipeline, body, otherwise, dot)
            }
        }
    }

    fn run_range(
        &mut self,
        pipeline: &Pipeline,
        body: &[Node],
        otherwise: &[Node],
        dot: &Value,
    ) -> Executed {
        let outer_count = self.variables.len();
        let value = self.eval_commands(pipeline, dot)?;
        let items =
            range_items(value).map_err(|problem| TemplateError::new(pipeline.at, problem))?;
        if items.is_empty() {
            return self.run_scope(otherwise, dot, outer_count);
        }
        for (key, item) in items {
            match pipeline.variables.as_slice() {
                [] => {}
                [item_name] => self.variables.push((item_name.clone(), item.clone())),
                // The parser accepts no more than two variables.
                [key_name, item_name, ..] => {
                    self.variables.push((key_name.clone(), key));
                    self.variables.push((item_name.clone(), item.clone()));
                }
            }
            self.run_scope(body, &item, outer_count)?;
        }
        Ok(())
    }

    /// Evaluates a pipeline and sets its variable, if any.
    fn eval_pipeline(&mut self, pipeline: &Pipeline, dot: &Value) -> Evaluated {
        let value = self.eval_commands(pipeline, dot)?;
        match pipeline.variables.as_slice() {
            [] => {}
            [name] if pipeline.is_assignment => *self.variable(name, pipeline.at)? = value.clone(),
            [name] => self.variables.push((name.clone(), value.clone())),
            _ => {
                let problem = "only range can declare two variables";
                return Err(TemplateError::new(pipeline.at, problem));
            }
        }
        Ok(value)
    }

    /// Pipes each result into the last argument of the next command. Sets no variables.
    fn eval_commands(&mut self, pipeline: &Pipeline, dot: &Value) -> Evaluated {
        let mut piped = None;
        for command in &pipeline.commands {
            piped = Some(self.eval_command(command, piped, dot)?);
        }
        Ok(piped.unwrap_or(Value::Null))
    }

    fn eval_command(&mut self, command: &Command, piped: Option<Value>, dot: &Value) -> Evaluated {
        let (first, rest) =
            command.operands.split_first().expect("the parser rejects empty commands");
        if let OperandKind::Function(name) = &first.kind {
            let values = rest.iter().map(|operand| self.eval_operand(operand, dot));
            let mut arguments = values.collect::<Result<Vec<_>, _>>()?;
            arguments.extend(piped);
            let value = functions::call(name, &arguments)
                .map_err(|problem| TemplateError::new(first.at, problem))?;
            return access_fields(value, &first.fields, first.at);
        }
        // `.Label "name"` is the only field with an argument, because it is a method in Docker.
        if let (OperandKind::Dot, [field], [argument]) = (&first.kind, &first.fields[..], rest)
            && field == "Label"
        {
            let label_name = functions::to_text(&self.eval_operand(argument, dot)?);
            return Ok(functions::label(dot, &label_name).into());
        }
        if !rest.is_empty() || piped.is_some() {
            let problem = "this is not a function: it takes no arguments";
            return Err(TemplateError::new(first.at, problem));
        }
        self.eval_operand(first, dot)
    }

    fn eval_operand(&mut self, operand: &Operand, dot: &Value) -> Evaluated {
        let value = match &operand.kind {
            OperandKind::Dot => dot.clone(),
            OperandKind::Literal(value) => value.clone(),
            OperandKind::Variable(name) => self.variable(name, operand.at)?.clone(),
            OperandKind::Function(name) => functions::call(name, &[])
                .map_err(|problem| TemplateError::new(operand.at, problem))?,
            OperandKind::Group(pipeline) => self.eval_commands(pipeline, dot)?,
        };
        access_fields(value, &operand.fields, operand.at)
    }

    /// The innermost variable with this name. `at` is the position of its use, for errors.
    fn variable(&mut self, name: &str, at: usize) -> Result<&mut Value, TemplateError> {
        let found = self.variables.iter_mut().rfind(|(known_name, _)| known_name == name);
        let undefined = || TemplateError::new(at, format!("variable ${name} is not defined"));
        found.map(|(_, value)| value).ok_or_else(undefined)
    }
}

/// The indexes or keys of a value with their items. As in Go, keys are visited in sorted order.
fn range_items(value: Value) -> Result<Vec<(Value, Value)>, String> {
    match value {
        Value::Array(items) => Ok((0_usize..).map(Value::from).zip(items).collect()),
        Value::Object(map) => {
            let sorted: BTreeMap<String, Value> = map.into_iter().collect();
            Ok(sorted.into_iter().map(|(key, item)| (Value::from(key), item)).collect())
        }
        Value::Null => Ok(vec![]),
        scalar => Err(format!("range cannot iterate over {}", functions::kind(&scalar))),
    }
}

/// Follows a chain of fields such as `.Spec.Name`. `at` is its position, for errors.
fn access_fields(mut value: Value, fields: &[String], at: usize) -> Evaluated {
    let mut path = String::new();
    for (index, field) in fields.iter().enumerate() {
        let missing = |reason: String| {
            Err(TemplateError::new(at, format!("no field {path}.{field}: {reason}")))
        };
        let is_label = index > 0 && fields[index - 1] == LABELS_FIELD;
        value = match value {
            Value::Object(mut map) => match map.shift_remove(field) {
                Some(inner) => inner,
                None if is_label || SERVICE_MODES.contains(&field.as_str()) => Value::Null,
                None => {
                    let mut names: Vec<&str> = map.keys().map(String::as_str).collect();
                    names.sort_unstable();
                    return missing(format!("valid fields are {}", names.join(", ")));
                }
            },
            Value::Null => return missing(format!("{path} has no value here")),
            other => return missing(format!("{path} is {}", functions::kind(&other))),
        };
        path = format!("{path}.{field}");
    }
    Ok(value)
}
