//! Labels and environment variables that are part of the logs of a container.

use std::collections::BTreeMap;

use regex_lite::Regex;

use super::{LogDriverError, error};

/// Selects labels or environment variables by name.
#[derive(Clone, Debug, Default)]
pub struct DetailSelector {
    names: Vec<String>,
    pattern: Option<Regex>,
}

impl DetailSelector {
    /// Reads the option `names_key`, a list separated by commas, and the regular expression in the
    /// option `pattern_key`.
    pub(super) fn new(
        options: &BTreeMap<String, String>,
        names_key: &str,
        pattern_key: &str,
    ) -> Result<Self, LogDriverError> {
        let names = options
            .get(names_key)
            .map_or("", String::as_str)
            .split(',')
            .map(str::trim)
            .filter(|name| !name.is_empty());
        let text = options.get(pattern_key).filter(|text| !text.is_empty());
        let compile = |text: &String| {
            let invalid = |reason| format!("{text:?} is not a valid regular expression: {reason}");
            Regex::new(text).map_err(|reason| error(pattern_key, invalid(reason)))
        };
        Ok(Self {
            names: names.map(str::to_owned).collect(),
            pattern: text.map(compile).transpose()?,
        })
    }

    /// Whether a label or variable is selected. The expression can match any part of its name, as
    /// in Docker.
    pub fn selects(&self, name: &str) -> bool {
        let matches = |pattern: &Regex| pattern.is_match(name);
        self.names.iter().any(|selected| selected == name)
            || self.pattern.as_ref().is_some_and(matches)
    }
}
