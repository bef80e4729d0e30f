//! Filters of lists, as in Docker: an object must match one value of each key, and every label.

use std::str::FromStr;

use crate::Labels;

/// The valid keys in the filters for each kind of object.
pub const NODE: &[&str] = &["id", "name", "role", "node.label", "label"];
pub const SERVICE: &[&str] = &["id", "name", "label", "mode"];
pub const TASK: &[&str] = &["id", "name", "node", "desired-state"];
pub const NETWORK: &[&str] = &["id", "name", "driver", "label", "scope", "type", "dangling"];
/// Keys of secret and config filters.
pub const CONTENT: &[&str] = &["id", "name", "label"];

/// Keys with a fixed set of values, so that any other value is an error. For the remaining keys, a
/// value without a match just results in an empty list.
const FIXED_VALUES: [(&str, &[&str]); 7] = [
    ("dangling", &["true", "false", "1", "0"]),
    ("enabled", &["true", "false", "1", "0"]),
    ("desired-state", &["accepted", "ready", "running", "complete", "shutdown", "remove"]),
    ("mode", &["replicated", "global", "replicated-job", "global-job"]),
    ("role", &["manager", "worker"]),
    ("scope", &["local", "swarm"]),
    ("type", &["builtin", "custom"]),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Filter {
    /// Name of the property.
    pub key: String,
    pub value: String,
}

impl Filter {
    pub fn is(&self, key: &str) -> bool {
        self.key == key
    }
}

impl FromStr for Filter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((key, value)) if !key.is_empty() && !value.is_empty() => {
                Ok(Self { key: key.trim().to_ascii_lowercase(), value: value.trim().to_owned() })
            }
            Some(_) | None => Err("it must be KEY=VALUE".to_owned()),
        }
    }
}

/// A filter has a key or value that the list does not support.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid filter {given:?}: valid {what} are {}", known.join(", "))]
pub struct InvalidFilter {
    /// The key, or the key and the value.
    pub given: String,
    /// The word for `known` in the message: `filters` for an invalid key, or else `values`.
    pub what: &'static str,
    /// The valid keys or values.
    pub known: Vec<String>,
}

/// Filters with valid keys.
#[derive(Debug)]
pub struct Filters<'a>(&'a [Filter]);

impl<'a> Filters<'a> {
    /// Checks that all keys are in `known`, and that their values can match.
    pub fn new(filters: &'a [Filter], known: &[&str]) -> Result<Self, InvalidFilter> {
        let invalid = |given: String, what, known: &[&str]| InvalidFilter {
            given,
            what,
            known: known.iter().map(ToString::to_string).collect(),
        };
        for Filter { key, value } in filters {
            if !known.contains(&key.as_str()) {
                return Err(invalid(key.clone(), "filters", known));
            }
            let fixed_values = FIXED_VALUES.iter().find(|(name, _)| name == key);
            if let Some((_, values)) = fixed_values
                && !values.iter().any(|known| known.eq_ignore_ascii_case(value))
            {
                return Err(invalid(format!("{key}={value}"), "values", values));
            }
        }
        Ok(Self(filters))
    }

    /// Filters whose keys and values were checked before.
    pub(crate) fn of_valid(filters: &'a [Filter]) -> Self {
        Self(filters)
    }

    /// True if any filter with this key matches, or if there is none.
    pub fn any(&self, key: &str, is_match: impl Fn(&str) -> bool) -> bool {
        let mut conditions = self.0.iter().filter(|filter| filter.key == key).peekable();
        conditions.peek().is_none() || conditions.any(|filter| is_match(&filter.value))
    }

    /// Like [`Self::any`], for boolean filters (`true`, `1`, `false`, `0`) that equal `actual`.
    pub fn flag(&self, key: &str, actual: bool) -> bool {
        self.any(key, |value| (value == "1" || value.eq_ignore_ascii_case("true")) == actual)
    }

    /// The values of all filters with this key.
    pub fn values(&self, key: &str) -> impl Iterator<Item = &'a str> {
        let filters = self.0.iter().filter(move |filter| filter.key == key);
        filters.map(|filter| filter.value.as_str())
    }

    /// True if the labels match all filters with this key: `NAME` or `NAME=VALUE`.
    pub fn labels(&self, key: &str, labels: &Labels) -> bool {
        self.values(key).all(|value| has_label(labels, value))
    }

    /// True if the labels match no filter with this key.
    pub fn no_labels(&self, key: &str, labels: &Labels) -> bool {
        !self.values(key).any(|value| has_label(labels, value))
    }
}

fn has_label(labels: &Labels, label: &str) -> bool {
    match label.split_once('=') {
        Some((name, value)) => labels.get(name).is_some_and(|found| found == value),
        None => labels.contains_key(label),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filters(texts: &[&str]) -> Vec<Filter> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn one_value_of_each_key_must_match() {
        let parsed = filters(&["name=a", "name=b", "Role=manager"]);
        let filters = Filters::new(&parsed, &["name", "role"]).unwrap();
        assert!(filters.any("name", |value| value == "b"));
        assert!(!filters.any("name", |value| value == "c"));
        assert!(filters.any("id", |_| false), "everything matches without a filter");
        assert!(filters.any("role", |value| value == "manager"));
    }

    #[test]
    fn all_label_filters_must_match() {
        let labels = Labels::from([("zone".to_owned(), "a".to_owned())]);
        for (texts, expected) in [
            (vec!["label=zone"], true),
            (vec!["label=zone=a"], true),
            (vec!["label=zone=b"], false),
            (vec!["label=zone", "label=nope"], false),
            (vec![], true),
        ] {
            let parsed = filters(&texts);
            let filters = Filters::new(&parsed, &["label"]).unwrap();
            assert_eq!(filters.labels("label", &labels), expected, "{texts:?}");
        }
    }

    #[test]
    fn values_without_a_possible_match_are_rejected() {
        let keys = ["name", "role", "dangling"];
        for text in ["role=Manager", "dangling=1", "name=manger"] {
            assert!(Filters::new(&filters(&[text]), &keys).is_ok(), "{text}");
        }
        let parsed = filters(&["dangling=1"]);
        let dangling = Filters::new(&parsed, &keys).unwrap();
        assert!(dangling.flag("dangling", true) && !dangling.flag("dangling", false));
        let error = Filters::new(&filters(&["role=manger"]), &keys).unwrap_err();
        assert_eq!(
            error.to_string(),
            "invalid filter \"role=manger\": valid values are manager, worker"
        );
    }

    #[test]
    fn unknown_keys_are_rejected() {
        let parsed = filters(&["color=red"]);
        let error = Filters::new(&parsed, &["id", "name"]).unwrap_err();
        assert_eq!(error.to_string(), "invalid filter \"color\": valid filters are id, name");
        assert!("name".parse::<Filter>().is_err());
        assert!("=x".parse::<Filter>().is_err());
    }
}
