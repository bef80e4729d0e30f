//! Variables and labels of a container, from files and from the keys of its service.

use crate::dotenv;
use crate::fields::{Fields, Item, join_pair, split_pair};
use crate::unsupported::DEPLOY;
use crate::used_files::FileRole;

/// The variables of a container as sorted `NAME=value`. `environment` overrides `env_file`.
pub(crate) fn environment(fields: &mut Fields) -> Vec<String> {
    let mut readings = Readings::default();
    for item in fields.items_or_text("env_file") {
        readings.add_file(&item);
    }
    let Readings { mut variables, mut as_in_compose } = readings;
    if let Some(item) = fields.get("environment") {
        for (name, value) in item.pairs() {
            if name.is_empty() {
                // An entry such as `${PROXY:+PROXY=on}` is empty if its variable is not set.
                if value.is_none() && item.context.follows_compose() {
                    continue;
                }
                item.error("a variable has no name: write NAME=value");
            }
            let resolved = value.or_else(|| {
                let passed = item.context.variable(&name);
                match &passed {
                    Some(value) => item.context.note_value(&name, value),
                    None => item.context.note_unset(item.origin(), &name),
                }
                passed
            });
            as_in_compose.remove(&name);
            variables.insert(name, resolved);
        }
    }
    as_in_compose.retain(|name, value| variables.get(name) != Some(&*value));
    if let Some(item) = fields.get("env_file").filter(|_| !as_in_compose.is_empty()) {
        let names: Vec<_> = as_in_compose.keys().map(|name| format!("{name:?}")).collect();
        item.warning(format_args!(
            "quotes, comments and \"$\" stay in the value of {}, unlike in Docker Compose: remove \
             them, or use {DEPLOY}",
            names.join(", ")
        ));
    }
    // In a spec, a name without a value unsets the image's variable of that name.
    variables.into_iter().map(|(name, value)| join_pair(name, value)).collect()
}

/// An entry of `env_file`.
struct EnvFile<'a> {
    path: &'a str,
    is_required: bool,
    /// Whether it has the format of [`parse_raw`].
    is_raw: bool,
}

fn env_file_entry<'a>(item: &Item<'a>) -> Option<EnvFile<'a>> {
    if !item.is_map() {
        return Some(EnvFile { path: item.text()?, is_required: true, is_raw: false });
    }
    let mut fields = item.fields()?;
    let path = fields.required("path").and_then(|path| path.text());
    let is_required = fields.flag("required").unwrap_or(true);
    let is_raw = fields.choice("format", &["raw"]).is_some();
    fields.report_unknown_keys();
    Some(EnvFile { path: path?, is_required, is_raw })
}

/// The variables of the entries of `env_file` so far.
#[derive(Default)]
struct Readings {
    variables: dotenv::Values,
    /// The values that Docker Compose reads, which only differ under Docker's rules.
    as_in_compose: dotenv::Values,
}

impl Readings {
    /// Adds the variables of an entry. Its values can refer to those of earlier entries.
    fn add_file(&mut self, item: &Item) {
        let context = item.context;
        // Commands that create no containers read neither environment files nor label files.
        let Some(entry) = env_file_entry(item).filter(|_| !context.input.skips_contents) else {
            return;
        };
        let file = item.resolve_path(entry.path);
        let lookup = |name: &str| context.variable(name);
        // A name without a value is dropped, unless the parser has found it with `lookup`.
        let has_value = |(_, value): &(String, Option<String>)| value.is_some();
        // Docker's rules keep each `$`.
        let report = |line, name: &str| {
            if context.follows_compose() {
                context.report_lost_dollar(&file, line, name);
            }
        };
        let parsed = context.read_variables(&file, |text| {
            let as_in_compose = if entry.is_raw {
                parse_raw(text, &lookup)
            } else {
                dotenv::parse(text, &lookup, &self.as_in_compose, &report)
            };
            if let Ok(values) = &as_in_compose {
                self.as_in_compose.extend(values.clone().into_iter().filter(has_value));
            }
            // `docker stack deploy` only knows the raw format.
            if context.follows_compose() { as_in_compose } else { parse_raw(text, &lookup) }
        });
        match parsed {
            Ok(values) => {
                let pairs =
                    values.iter().map(|(name, value)| join_pair(name.clone(), value.clone()));
                context.note_file(&file, FileRole::Variables(pairs.collect()));
                self.variables.extend(values.into_iter().filter(has_value));
            }
            Err(error) if !entry.is_required && error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => item.error(format_args!("{}: {error}", file.display())),
        }
    }
}

/// Parses the format of `docker run --env-file`, in which quotes are part of the value. A name
/// without `=` gets its value from `lookup`, or else is dropped.
fn parse_raw(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<dotenv::Values, String> {
    let lines = syntax::env::lines(text, lookup)
        .map_err(|(line, problem)| format!("line {line}: {problem}"))?;
    Ok(lines.iter().map(|line| split_pair(line)).collect())
}

/// The labels of a container: those of `label_file`, overridden by `labels`.
pub(crate) fn labels(fields: &mut Fields) -> types::Labels {
    let mut labels = types::Labels::new();
    let context = fields.item.context;
    for item in fields.items_or_text("label_file") {
        let Some(path) = item.text().filter(|_| !context.input.skips_contents) else { continue };
        let file = item.resolve_path(path);
        // A label without a value is empty, and does not come from the environment.
        match context.read_variables(&file, |text| parse_raw(text, &|_| Some(String::new()))) {
            Ok(pairs) => {
                let read: types::Labels =
                    pairs.into_iter().filter_map(|(key, text)| Some((key, text?))).collect();
                context.note_file(&file, FileRole::Labels(read.clone()));
                labels.extend(read);
            }
            Err(problem) => item.error(format_args!("{}: {problem}", file.display())),
        }
    }
    labels.extend(fields.labels("labels"));
    crate::own_labels::check_container_labels(&fields.item, &labels);
    labels
}
