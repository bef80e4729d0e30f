//! Template functions, and the conversion of values to text.

use std::cmp::Ordering;

use serde_json::Value;

/// Maximum number of characters to pad or keep. More exceed all terminals, and only use memory.
const WIDTH_MAX: usize = 10_000;
/// The decimals of `%f` without a precision, as in Go.
const DEFAULT_DECIMALS: usize = 6;

/// Formats a value like Go.
pub(super) fn to_text(value: &Value) -> String {
    match value {
        Value::Null => "<no value>".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Number(value) => value.to_string(),
        Value::String(text) => text.clone(),
        Value::Array(items) => format!("[{}]", join_texts(items, " ")),
        Value::Object(map) => {
            let mut items: Vec<String> =
                map.iter().map(|(key, value)| format!("{key}:{}", to_text(value))).collect();
            // Go prints maps sorted by key.
            items.sort();
            format!("map[{}]", items.join(" "))
        }
    }
}

fn join_texts(values: &[Value], separator: &str) -> String {
    values.iter().map(to_text).collect::<Vec<_>>().join(separator)
}

/// Type of a value, for error messages.
pub(super) fn kind(value: &Value) -> &'static str {
    match value {
        Value::Null => "nothing",
        Value::Bool(_) => "a boolean",
        Value::Number(_) => "a number",
        Value::String(_) => "a string",
        Value::Array(_) => "a list",
        Value::Object(_) => "an object",
    }
}

fn kinds(first: &Value, second: &Value) -> String {
    format!("{} and {}", kind(first), kind(second))
}

/// Go's truth value: everything except false, zero and empty values is true.
pub(super) fn is_true(value: &Value) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(value) => *value,
        Value::Number(value) => value.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(map) => !map.is_empty(),
    }
}

/// The value of a label in a row of a list; empty if there is none. The field `Labels` of the row
/// has the form `name=value,name=value`. A part without `=` continues the previous value.
pub(super) fn label(row: &Value, name: &str) -> String {
    let labels = row["Labels"].as_str().unwrap_or_default();
    let mut parts = labels.split(',');
    // The search consumes `parts` up to the label, so that its continuations come next.
    let found = parts.find_map(|part| part.split_once('=').filter(|(key, _)| *key == name));
    let Some((_, start)) = found else { return String::new() };
    let rest = parts.take_while(|part| !part.contains('='));
    rest.fold(start.to_owned(), |value, part| format!("{value},{part}"))
}

type CallResult = Result<Value, String>;

/// Calls one of Go's or Docker's template functions.
pub(super) fn call(name: &str, arguments: &[Value]) -> CallResult {
    let wrong_count = |wanted: &str| {
        let count = arguments.len();
        Err(format!("wrong number of arguments for {name}: want {wanted}, got {count}"))
    };
    match (name, arguments) {
        ("json", [value]) => Ok(Value::from(value.to_string())),
        ("lower", [value]) => map_text(name, value, str::to_lowercase),
        ("upper", [value]) => map_text(name, value, str::to_uppercase),
        ("title", [value]) => map_text(name, value, title),
        ("join", [list, separator]) => join(list, separator),
        ("split", [whole, separator]) => split(whole, separator),
        ("pad", [value, before, after]) => pad(value, before, after),
        ("truncate", [value, length]) => truncate(value, length),
        ("print", _) => Ok(Value::from(join_texts(arguments, ""))),
        ("println", _) => Ok(Value::from(join_texts(arguments, " ") + "\n")),
        ("printf", [pattern, values @ ..]) => printf(pattern, values),
        ("len", [value]) => len(value),
        ("index", [value, keys @ ..]) => index(value, keys),
        ("not", [value]) => Ok(Value::from(!is_true(value))),
        ("and", [_, ..]) => Ok(first_deciding(arguments, |value| !is_true(value))),
        ("or", [_, ..]) => Ok(first_deciding(arguments, is_true)),
        ("eq", [first, others @ ..]) if !others.is_empty() => {
            Ok(Value::from(others.iter().any(|other| equal(first, other))))
        }
        ("ne", [left, right]) => Ok(Value::from(!equal(left, right))),
        ("lt", [left, right]) => Ok(compare(name, left, right)?.is_lt().into()),
        ("le", [left, right]) => Ok(compare(name, left, right)?.is_le().into()),
        ("gt", [left, right]) => Ok(compare(name, left, right)?.is_gt().into()),
        ("ge", [left, right]) => Ok(compare(name, left, right)?.is_ge().into()),
        ("json" | "lower" | "upper" | "title" | "len" | "not", _) => wrong_count("1"),
        ("join" | "split" | "truncate" | "ne" | "lt" | "le" | "gt" | "ge", _) => wrong_count("2"),
        ("pad", _) => wrong_count("3"),
        ("printf" | "index" | "and" | "or", _) => wrong_count("at least 1"),
        ("eq", _) => wrong_count("at least 2"),
        _ => Err(format!(
            "unknown function {name:?}: valid functions are and, eq, ge, gt, index, join, json, le, \
             len, lower, lt, ne, not, or, pad, print, printf, println, split, title, truncate \
             and upper"
        )),
    }
}

fn map_text(name: &str, value: &Value, change: impl Fn(&str) -> String) -> CallResult {
    match value {
        Value::String(text) => Ok(Value::from(change(text))),
        other => Err(format!("{name} takes a string, not {}", kind(other))),
    }
}

fn title(text: &str) -> String {
    let mut starts_word = true;
    let capitalize = |next: char| {
        let converted =
            if starts_word { next.to_uppercase().to_string() } else { next.to_string() };
        starts_word = !next.is_alphanumeric();
        converted
    };
    text.chars().map(capitalize).collect()
}

fn join(list: &Value, separator: &Value) -> CallResult {
    match (list, separator) {
        (Value::Array(items), Value::String(separator)) => Ok(join_texts(items, separator).into()),
        _ => Err(format!("join takes a list and a string, not {}", kinds(list, separator))),
    }
}

fn split(whole: &Value, separator: &Value) -> CallResult {
    match (whole, separator) {
        (Value::String(whole), Value::String(separator)) => {
            Ok(Value::from(whole.split(separator.as_str()).collect::<Vec<_>>()))
        }
        _ => Err("split takes two strings".to_owned()),
    }
}

fn width_argument(value: &Value) -> Result<usize, String> {
    let width = value.as_u64().and_then(|number| usize::try_from(number).ok());
    width
        .filter(|width| *width <= WIDTH_MAX)
        .ok_or_else(|| format!("{value} is not a number of characters"))
}

/// Adds spaces around a text, unless it is empty.
fn pad(value: &Value, before: &Value, after: &Value) -> CallResult {
    let before = width_argument(before)?;
    let after = width_argument(after)?;
    map_text("pad", value, |text| {
        if text.is_empty() {
            return String::new();
        }
        format!("{}{text}{}", " ".repeat(before), " ".repeat(after))
    })
}

fn truncate(value: &Value, len: &Value) -> CallResult {
    let len = width_argument(len)?;
    map_text("truncate", value, |text| text.chars().take(len).collect())
}

fn len(value: &Value) -> CallResult {
    match value {
        Value::String(text) => Ok(Value::from(text.len())),
        Value::Array(items) => Ok(Value::from(items.len())),
        Value::Object(map) => Ok(Value::from(map.len())),
        Value::Null => Ok(Value::from(0)),
        Value::Bool(_) | Value::Number(_) => Err(format!("{} has no length", kind(value))),
    }
}

fn index(collection: &Value, keys: &[Value]) -> CallResult {
    static EMPTY: Value = Value::String(String::new());
    let mut value = collection;
    for key in keys {
        value = match (value, key) {
            // Templates use `index` on maps such as labels, whose values are strings. As in Go, a
            // missing key then results in an empty string.
            (Value::Object(map), Value::String(key)) => map.get(key).unwrap_or(&EMPTY),
            (Value::Array(items), Value::Number(number)) => number
                .as_u64()
                .and_then(|position| items.get(usize::try_from(position).ok()?))
                .ok_or_else(|| format!("index {number} is outside a list of {}", items.len()))?,
            (Value::Null, _) => &Value::Null,
            _ => return Err(format!("{} has no index {}", kind(value), to_text(key))),
        };
    }
    Ok(value.clone())
}

/// The result of `and` or `or`, as in Go: the first argument that `decides`, or else the last one.
fn first_deciding(arguments: &[Value], decides: impl Fn(&Value) -> bool) -> Value {
    let decided = arguments.iter().find(|value| decides(value));
    decided.or(arguments.last()).cloned().unwrap_or(Value::Null)
}

/// Compares numbers by value, so that 1 equals 1.0.
fn equal(left: &Value, right: &Value) -> bool {
    match (left.as_f64(), right.as_f64()) {
        (Some(left_number), Some(right_number)) => left_number == right_number,
        _ => left == right,
    }
}

fn compare(name: &str, left: &Value, right: &Value) -> Result<Ordering, String> {
    let order = match (left, right) {
        (Value::String(left_text), Value::String(right_text)) => Some(left_text.cmp(right_text)),
        (Value::Number(_), Value::Number(_)) => left.as_f64().partial_cmp(&right.as_f64()),
        _ => None,
    };
    let actual = kinds(left, right);
    order.ok_or_else(|| format!("{name} compares two numbers or two strings, not {actual}"))
}

/// Supports the verbs `%s %v %d %q %t %x %f %%` with `-`, width and precision.
fn printf(pattern: &Value, arguments: &[Value]) -> CallResult {
    let pattern = pattern.as_str().ok_or("the first argument of printf must be a string")?;
    let mut values = arguments.iter();
    let mut output = String::new();
    let mut chars = pattern.chars().peekable();
    while let Some(character) = chars.next() {
        if character != '%' {
            output.push(character);
            continue;
        }
        let is_in_spec = |next: &char| next.is_ascii_digit() || matches!(next, '-' | '.');
        let spec: String = std::iter::from_fn(|| chars.next_if(is_in_spec)).collect();
        let verb = chars.next().ok_or("printf: no verb follows the last %")?;
        if verb == '%' {
            output.push('%');
            continue;
        }
        let value = values.next().ok_or_else(|| format!("printf: missing argument for %{verb}"))?;
        output.push_str(&format_verb(&spec, verb, value)?);
    }
    Ok(Value::from(output))
}

/// Formats a value for one verb of `printf`. `spec` is the text between `%` and the verb: `-5.2`.
fn format_verb(spec: &str, verb: char, value: &Value) -> Result<String, String> {
    let is_left_aligned = spec.starts_with('-');
    let numbers = spec.strip_prefix('-').unwrap_or(spec);
    let (width_text, precision) = match numbers.split_once('.') {
        Some((width_text, precision_text)) => (width_text, Some(parse_width(precision_text)?)),
        None => (numbers, None),
    };
    let shown: String = match (verb, value) {
        ('s' | 'v', _) => to_text(value).chars().take(precision.unwrap_or(usize::MAX)).collect(),
        ('q', _) => format!("{:?}", to_text(value)),
        ('d', Value::Number(number)) => number.to_string(),
        ('t', Value::Bool(value)) => value.to_string(),
        // A number with a fraction is shown as 0.
        ('x', Value::Number(number)) => format!("{:x}", number.as_i64().unwrap_or_default()),
        ('f', Value::Number(number)) => {
            let decimals = precision.unwrap_or(DEFAULT_DECIMALS);
            format!("{:.decimals$}", number.as_f64().unwrap_or_default())
        }
        _ => return Err(format!("printf: %{verb} cannot show {}", kind(value))),
    };
    let width = parse_width(width_text)?;
    Ok(if is_left_aligned { format!("{shown:<width$}") } else { format!("{shown:>width$}") })
}

/// Parses a width or precision of `printf`. An invalid one is reported as the argument `null`.
fn parse_width(text: &str) -> Result<usize, String> {
    if text.is_empty() { Ok(0) } else { width_argument(&Value::from(text.parse::<u64>().ok())) }
}
