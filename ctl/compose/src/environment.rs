//! Variables and labels of a container, from files and from the keys of its service.

use crate::dotenv;
use crate::fields::{Fields, Item};
use crate::source::Dialect;

/// The variables of a container as sorted `NAME=value`. `environment` overrides `env_file`.
pub(crate) fn environment(fields: &mut Fields) -> Vec<String> {
    let mut variables = dotenv::Values::new();
    for item in fields.items("env_file") {
        variables.extend(read_env_file(&item, &variables));
    }
    let context = fields.item.context;
    let pairs = fields.get("environment").map_or_else(Vec::new, |item| {
        let pairs = item.pairs();
        if pairs.iter().any(|(name, _)| name.is_empty()) {
            item.error("a variable has no name: write NAME=value");
        }
        pairs
    });
    for (name, value) in pairs {
        let value = value.or_else(|| context.variable(&name));
        variables.insert(name, value);
    }
    let variables = variables.into_iter().map(|(name, value)| match value {
        Some(value) => format!("{name}={value}"),
        // In a spec, a name without a value unsets the image's variable of that name.
        None => name,
    });
    variables.collect()
}

/// The variables of an entry of `env_file`. Its values can refer to those of `earlier` files.
fn read_env_file(item: &Item, earlier: &dotenv::Values) -> dotenv::Values {
    let context = item.context;
    let (path, is_required, is_raw) = match item.node.map() {
        None => (item.text().map(str::to_owned), true, false),
        Some(_) => {
            let Some(mut fields) = item.fields() else { return dotenv::Values::new() };
            let path = fields.required("path").and_then(|path| path.text()).map(str::to_owned);
            let is_required = fields.flag("required").unwrap_or(true);
            let is_raw = fields.choice("format", &["raw"]).is_some();
            fields.finish();
            (path, is_required, is_raw)
        }
    };
    let path = match path {
        // Commands that create no containers skip the contents of such files.
        Some(path) if !context.input.skips_contents => path,
        _ => return dotenv::Values::new(),
    };
    let file = context.resolve(&item.node.position.file, &path);
    let parsed = context
        .read_variables(&file, |text| {
            if is_raw || context.input.dialect == Dialect::Stack {
                parse_raw(text, &|name| context.variable(name))
            } else {
                dotenv::parse(text, &|name| context.variable(name), earlier)
            }
        })
        .unwrap_or_else(|error| {
            if is_required || error.kind() != std::io::ErrorKind::NotFound {
                item.error(format_args!("{}: {error}", file.display()));
            }
            dotenv::Values::new()
        });
    let values = parsed.into_iter().filter_map(|(name, value)| {
        // A name without a value takes its value from the user's variables, or is dropped.
        let value = value.or_else(|| context.variable(&name))?;
        Some((name, Some(value)))
    });
    values.collect()
}

/// Parses the format of `docker run --env-file`, in which quotes are part of the value.
fn parse_raw(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<dotenv::Values, String> {
    let lines = syntax::env::lines(text, lookup)
        .map_err(|(line, problem)| format!("line {line}: {problem}"))?;
    let pairs = lines.into_iter().filter_map(|line| {
        let (name, value) = line.split_once('=')?;
        Some((name.to_owned(), Some(value.to_owned())))
    });
    Ok(pairs.collect())
}

/// The labels of a container: those of `label_file`, overridden by `labels`.
pub(crate) fn labels(fields: &mut Fields) -> types::Labels {
    let mut labels = types::Labels::new();
    let context = fields.item.context;
    for item in fields.items("label_file") {
        let path = match item.text() {
            Some(path) if !context.input.skips_contents => path,
            _ => continue,
        };
        let file = context.resolve(&item.node.position.file, path);
        // A label without a value is empty, and does not come from the environment.
        match context.read_variables(&file, |text| parse_raw(text, &|_| Some(String::new()))) {
            Ok(pairs) => {
                labels.extend(
                    pairs.into_iter().map(|(name, value)| (name, value.unwrap_or_default())),
                );
            }
            Err(problem) => item.error(format_args!("{}: {problem}", file.display())),
        }
    }
    labels.extend(fields.labels("labels"));
    crate::own_labels::check_container(&fields.item, &labels);
    labels
}
