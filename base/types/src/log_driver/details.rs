//! Details, as Docker calls the container labels and environment variables that are attached to
//! each log line. The log options `labels`, `labels-regex`, `env` and `env-regex` select them.

use std::collections::BTreeMap;

use regex_lite::Regex;

use super::{LogDriverError, option_error};

/// Selects labels or environment variables by name.
#[derive(Clone, Debug, Default)]
pub struct DetailSelector {
    names: Vec<String>,
    pattern: Option<Regex>,
}

impl DetailSelector {
    /// Reads the names, separated by commas, and the regular expression from these two options.
    pub(super) fn new(
        options: &BTreeMap<String, String>,
        names_key: &str,
        pattern_key: &str,
    ) -> Result<Self, LogDriverError> {
        let list = options.get(names_key).map_or("", String::as_str);
        let names = list.split(',').map(str::trim).filter(|name| !name.is_empty());
        let compile = |source: &String| {
            Regex::new(source).map_err(|reason| {
                let problem = format!("{source:?} is not a valid regular expression: {reason}");
                option_error(pattern_key, problem)
            })
        };
        let pattern = options.get(pattern_key).filter(|source| !source.is_empty()).map(compile);
        Ok(Self { names: names.map(str::to_owned).collect(), pattern: pattern.transpose()? })
    }

    /// Whether a name is selected. As in Docker, the expression can match any part of it.
    pub fn selects(&self, name: &str) -> bool {
        let matches = |pattern: &Regex| pattern.is_match(name);
        self.names.iter().any(|selected| selected == name)
            || self.pattern.as_ref().is_some_and(matches)
    }
}
