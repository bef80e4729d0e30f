//! Prints the merged files as one YAML document.

use yaml::{Node, Value};

use crate::project::Project;

/// Keys at and below which all values are texts, even if they look like numbers or booleans.
const TEXT_KEYS: &[&str] =
    &["environment", "labels", "driver_opts", "options", "sysctls", "version"];
/// Words that YAML reads as a boolean or as null unless they are quoted.
const YAML_KEYWORDS: &[&str] = &["yes", "no", "on", "off", "y", "n", "null", "~", "true", "false"];

/// How a value that looks like a number or boolean is meant.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Meaning {
    AsItLooks,
    /// The value is a text, and needs quotes.
    Text,
}

impl Project {
    /// The merged files as one YAML file, which describes the same project when it is loaded.
    pub fn to_yaml(&self) -> String {
        let mut output = String::new();
        write_value(&mut output, &self.tree, 0, Meaning::AsItLooks);
        // Each line is written with the line break before it, so the first break moves to the end.
        let yaml = output.trim_start_matches('\n').to_owned() + "\n";
        // Unless the variables were kept, each `$` is literal, and must be escaped.
        if self.keeps_variables { yaml } else { yaml.replace('$', "$$") }
    }
}

/// Writes a value after its `key:`, or after the `-` of a list item.
fn write_value(output: &mut String, node: &Node, level: usize, meaning: Meaning) {
    match &node.value {
        Value::Null => {}
        Value::Text(value) => {
            output.push(' ');
            output.push_str(&scalar(value, meaning));
        }
        Value::List(items) if items.is_empty() => output.push_str(" []"),
        Value::Map(map) if map.is_empty() => output.push_str(" {}"),
        Value::List(items) => {
            for item in items {
                start_line(output, level);
                output.push('-');
                write_value(output, item, level + 1, meaning);
            }
        }
        Value::Map(map) => {
            for (index, (key, value)) in map.iter().enumerate() {
                // The first key of a list item is on the line of its `-`.
                if index == 0 && output.ends_with('-') {
                    output.push(' ');
                } else {
                    start_line(output, level);
                }
                // A key is a text, even if it looks like a number.
                output.push_str(&scalar(key, Meaning::Text));
                output.push(':');
                let meaning =
                    if TEXT_KEYS.contains(&key.as_str()) { Meaning::Text } else { meaning };
                write_value(output, value, level + 1, meaning);
            }
        }
    }
}

fn start_line(output: &mut String, level: usize) {
    output.push('\n');
    output.extend(std::iter::repeat_n("  ", level));
}

/// Quotes a value, unless every YAML parser reads it with the intended meaning without quotes.
fn scalar(value: &str, meaning: Meaning) -> String {
    let is_number = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit());
    let is_boolean = matches!(value, "true" | "false");
    let starts_word = |first: char| first.is_ascii_alphabetic() || "/_".contains(first);
    let is_word = value.starts_with(starts_word)
        && value.chars().all(|symbol| symbol.is_ascii_alphanumeric() || "/_.-@=".contains(symbol))
        && !YAML_KEYWORDS.contains(&value.to_lowercase().as_str());
    let is_plain = is_word || (meaning == Meaning::AsItLooks && (is_number || is_boolean));
    if is_plain { value.to_owned() } else { quote(value) }
}

fn quote(value: &str) -> String {
    let mut quoted = String::from('"');
    for symbol in value.chars() {
        match symbol {
            '"' | '\\' => quoted.extend(['\\', symbol]),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            _ if symbol.is_control() => quoted.push_str(&format!("\\u{:04x}", u32::from(symbol))),
            _ => quoted.push(symbol),
        }
    }
    quoted + "\""
}
