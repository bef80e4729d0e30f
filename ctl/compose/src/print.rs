//! Prints the merged files as one.

use crate::node::{Node, Value};
use crate::project::Project;

/// Keys whose values are texts, even if they look like numbers or booleans.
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
        let mut text = String::new();
        write(&mut text, &self.tree, 0, Meaning::AsItLooks);
        let text = text.trim_start_matches('\n').to_owned() + "\n";
        // If the variables were replaced, each `$` is literal, and must be escaped.
        if self.has_variables { text } else { text.replace('$', "$$") }
    }
}

/// Writes a value after its `key:`, or after the `-` of a list item.
fn write(text: &mut String, node: &Node, indent: usize, meaning: Meaning) {
    match &node.value {
        Value::Null => {}
        Value::Text(value) => {
            text.push(' ');
            text.push_str(&scalar(value, meaning));
        }
        Value::List(items) if items.is_empty() => text.push_str(" []"),
        Value::Map(map) if map.is_empty() => text.push_str(" {}"),
        Value::List(items) => {
            for item in items {
                start_line(text, indent);
                text.push('-');
                write(text, item, indent + 1, meaning);
            }
        }
        Value::Map(map) => {
            for (index, (key, value)) in map.iter().enumerate() {
                // The first key of a list item is on the line of its `-`.
                if index == 0 && text.ends_with('-') {
                    text.push(' ')
                } else {
                    start_line(text, indent)
                }
                text.push_str(&scalar(key, Meaning::Text));
                text.push(':');
                let meaning =
                    if TEXT_KEYS.contains(&key.as_str()) { Meaning::Text } else { meaning };
                write(text, value, indent + 1, meaning);
            }
        }
    }
}

fn start_line(text: &mut String, indent: usize) {
    text.push('\n');
    text.extend(std::iter::repeat_n("  ", indent));
}

/// Quotes a value, unless every YAML parser reads it with the intended meaning without quotes.
fn scalar(value: &str, meaning: Meaning) -> String {
    let is_number = !value.is_empty() && value.bytes().all(|byte| byte.is_ascii_digit());
    let is_flag = matches!(value, "true" | "false");
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/_.-@=".contains(c);
    let is_word = value.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/' || c == '_')
        && value.chars().all(is_plain)
        && !YAML_KEYWORDS.contains(&value.to_lowercase().as_str());
    if is_word || (meaning == Meaning::AsItLooks && (is_number || is_flag)) {
        return value.to_owned();
    }
    let mut quoted = String::from('"');
    for c in value.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            '\n' => quoted.push_str("\\n"),
            '\t' => quoted.push_str("\\t"),
            c if c.is_control() => quoted.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => quoted.push(c),
        }
    }
    quoted + "\""
}
