//! The parameter `filters` of lists, in both forms: `{"name":{"web":true}}` and `{"name":["web"]}`.

use serde_json::Value;
use types::filter::Filter;

use crate::Error;

const VALUES_MAX: usize = 10_000;

/// The parsed parameter, whose keys are not yet checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Filters(Vec<Filter>);

impl Filters {
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let invalid = |problem: String| Error::invalid(format!("invalid filter: {problem}"));
        let parsed = serde_json::from_str(text).map_err(|error| invalid(error.to_string()))?;
        let Value::Object(keys) = parsed else {
            return Err(invalid("it must be an object".to_owned()));
        };
        let mut filters = vec![];
        for (key, json) in keys {
            let values = values_of(&key, json).map_err(invalid)?;
            filters.extend(values.into_iter().map(|value| Filter { key: key.clone(), value }));
        }
        if filters.len() > VALUES_MAX {
            return Err(invalid(format!("more than {VALUES_MAX} values")));
        }
        Ok(Self(filters))
    }

    /// Rejects keys that are not `known`, and otherwise returns the filters unchanged.
    pub(crate) fn with_known_keys(self, known: &[&str]) -> Result<Self, Error> {
        match self.0.iter().find(|filter| !known.contains(&filter.key.as_str())) {
            Some(unknown) => Err(Error::invalid(format!("invalid filter '{}'", unknown.key))),
            None => Ok(self),
        }
    }

    /// The filters in the form that matches objects. Unlike [`Self::with_known_keys`], this also
    /// validates the values. Its errors have single quotes, like Docker's.
    pub(crate) fn checked(&self, known: &[&str]) -> Result<types::filter::Filters<'_>, Error> {
        let checked = types::filter::Filters::new(&self.0, known);
        checked.map_err(|error| Error::invalid(error.to_string().replace('"', "'")))
    }

    /// The unchecked filters, for a callee that validates their keys itself.
    pub(crate) fn as_slice(&self) -> &[Filter] {
        &self.0
    }

    pub(crate) fn add(&mut self, key: &str, value: &str) {
        self.0.push(Filter { key: key.to_owned(), value: value.to_owned() });
    }

    /// Removes the filters with this key, and returns their values.
    pub(crate) fn take(&mut self, key: &str) -> Vec<String> {
        let taken = self.0.extract_if(.., |filter| filter.is(key));
        taken.map(|filter| filter.value).collect()
    }

    /// Removes the filters with this key, and returns their boolean value. Fails if they disagree.
    pub(crate) fn take_flag(&mut self, key: &str) -> Result<Option<bool>, Error> {
        let mut flag = None;
        for text in self.take(key) {
            let value = syntax::boolean(&text)
                .map_err(|_| Error::invalid(format!("invalid filter '{key}={text}'")))?;
            if *flag.get_or_insert(value) != value {
                let problem = "it is both true and false";
                return Err(Error::invalid(format!("invalid filter '{key}': {problem}")));
            }
        }
        Ok(flag)
    }
}

fn values_of(key: &str, json: Value) -> Result<Vec<String>, String> {
    match json {
        Value::Object(mut entries) => {
            // As in Docker, `{"web":false}` still selects `web`. But `{"all":{"true":false}}` must
            // not make a prune delete more, so these two keys drop such entries.
            if matches!(key, "all" | "dangling") {
                entries.retain(|_, is_set| *is_set != Value::Bool(false));
            }
            Ok(entries.into_iter().map(|(value, _)| value).collect())
        }
        Value::Array(items) => items
            .into_iter()
            .map(|item| match item {
                Value::String(text) => Ok(text),
                other => Err(format!("{key}: {other} is not a text")),
            })
            .collect(),
        Value::Null => Ok(vec![]),
        _ => Err(format!("{key}: its values must be a list or an object")),
    }
}

/// Whether an object passes a filter: `values` is empty, or one of them `matches`.
pub(crate) fn is_selected(values: &[String], matches: impl Fn(&str) -> bool) -> bool {
    values.is_empty() || values.iter().any(|value| matches(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_have_two_forms_and_others_are_refused() {
        for text in [
            r#"{"name":{"web":true},"label":{"a=b":false},"all":{"true":false}}"#,
            r#"{"name":["web"],"label":["a=b"],"id":null}"#,
        ] {
            let mut filters = Filters::parse(text).unwrap();
            assert_eq!(filters.take("name"), ["web"], "{text}");
            assert_eq!(filters.as_slice().len(), 1);
            assert_eq!(filters.as_slice()[0].value, "a=b");
            let error = filters.with_known_keys(&["id"]).unwrap_err();
            assert_eq!(error.message, "invalid filter 'label'");
        }
        assert_eq!(Filters::parse("").unwrap(), Filters::default());
        for text in ["x", "[]", "1", r#"{"name":"web"}"#, r#"{"name":[1]}"#, "{", "{\"a\":[["] {
            let error = Filters::parse(text).unwrap_err();
            assert!(error.message.starts_with("invalid filter"), "{error}");
        }
    }
}
