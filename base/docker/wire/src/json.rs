//! Decodes JSON as Docker does: keys in any case, `null` for every empty value, unknown keys
//! ignored. `null` and `""` select the default of a field. Errors name the path of the field.

use std::fmt;

use serde::de::value::StringDeserializer;
use serde::de::{DeserializeOwned, DeserializeSeed, Error as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};
use serde_json::{Map, Value};

/// A JSON value does not have the expected type.
#[derive(Debug)]
pub struct Mismatch {
    /// The field names and list indexes that lead to the value, innermost first.
    path: Vec<String>,
    problem: String,
}

impl Mismatch {
    /// Adds the enclosing field or list index to the path.
    fn within(mut self, name: String) -> Self {
        self.path.push(name);
        self
    }
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path: Vec<&str> = self.path.iter().rev().map(String::as_str).collect();
        let separator = if path.is_empty() { "" } else { ": " };
        write!(f, "{}{separator}{}", path.join("."), self.problem)
    }
}

impl std::error::Error for Mismatch {}

impl serde::de::Error for Mismatch {
    fn custom<T: fmt::Display>(problem: T) -> Self {
        Self { path: vec![], problem: problem.to_string() }
    }
}

/// Converts a JSON value to a struct, whose fields all need a default.
pub fn convert<T: DeserializeOwned>(value: Value) -> Result<T, Mismatch> {
    T::deserialize(GoValue(value))
}

/// Finds a field case-insensitively, and prefers an exact match.
pub fn get<'a>(object: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    let ignoring_case =
        || object.iter().find_map(|(key, value)| key.eq_ignore_ascii_case(name).then_some(value));
    object.get(name).or_else(ignoring_case)
}

/// A deserializer with the lenient rules of Go's `encoding/json`.
struct GoValue(Value);

impl<'de> Deserializer<'de> for GoValue {
    type Error = Mismatch;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Null => visitor.visit_unit(),
            Value::Bool(value) => visitor.visit_bool(value),
            Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(value), _) => visitor.visit_u64(value),
                (None, Some(value)) => visitor.visit_i64(value),
                (None, None) => visitor.visit_f64(number.as_f64().unwrap_or_default()),
            },
            Value::String(text) => visitor.visit_string(text),
            Value::Array(values) => visitor.visit_seq(Elements(values.into_iter().enumerate())),
            Value::Object(entries) => visitor.visit_map(Entries::new(entries, &[])),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            value => visitor.visit_some(Self(value)),
        }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Object(entries) => visitor.visit_map(Entries::new(entries, fields)),
            Value::Null => visitor.visit_map(Entries::new(Map::new(), fields)),
            value => Self(value).deserialize_any(visitor),
        }
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Null => visitor.visit_map(Entries::new(Map::new(), &[])),
            value => Self(value).deserialize_any(visitor),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Null => Self(Value::Array(vec![])).deserialize_any(visitor),
            value => Self(value).deserialize_any(visitor),
        }
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        match self.0 {
            Value::Null => visitor.visit_str(""),
            value => Self(value).deserialize_any(visitor),
        }
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Mismatch> {
        self.deserialize_string(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Mismatch> {
        match self.0 {
            // Variants with fields are not supported.
            Value::String(name) => visitor.visit_enum(StringDeserializer::<Mismatch>::new(name)),
            value => Err(Mismatch::custom(format!("{value} is not a text"))),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char bytes byte_buf unit unit_struct
        tuple tuple_struct identifier ignored_any
    }
}

/// The remaining elements of a list, with their indexes.
struct Elements(std::iter::Enumerate<std::vec::IntoIter<Value>>);

impl<'de> SeqAccess<'de> for Elements {
    type Error = Mismatch;

    fn next_element_seed<T: DeserializeSeed<'de>>(
        &mut self,
        seed: T,
    ) -> Result<Option<T::Value>, Mismatch> {
        let Some((index, value)) = self.0.next() else { return Ok(None) };
        let element = seed.deserialize(GoValue(value));
        element.map(Some).map_err(|error| error.within(format!("[{index}]")))
    }
}

/// The remaining entries of a JSON object that is decoded as a struct or a map.
struct Entries {
    entries: serde_json::map::IntoIter,
    /// The field names of the struct; empty for a map.
    fields: &'static [&'static str],
    /// The entry whose key was returned, and whose value is read next.
    pending: Option<(String, Value)>,
}

impl Entries {
    fn new(entries: Map<String, Value>, fields: &'static [&'static str]) -> Self {
        Self { entries: entries.into_iter(), fields, pending: None }
    }

    /// The struct's spelling of a key, or the key itself if no field matches it.
    fn field_name(&self, key: String) -> String {
        let mut fields = self.fields.iter();
        let field = fields.find(|field| field.eq_ignore_ascii_case(&key));
        field.map_or(key, |field| (*field).to_owned())
    }
}

impl<'de> MapAccess<'de> for Entries {
    type Error = Mismatch;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> Result<Option<K::Value>, Mismatch> {
        let is_struct = !self.fields.is_empty();
        // A struct field that is `null` or `""` is skipped, so that it gets its default, even if it
        // is an enum.
        let is_skipped =
            |value: &Value| is_struct && (value.is_null() || value.as_str() == Some(""));
        let Some((key, value)) = self.entries.find(|(_, value)| !is_skipped(value)) else {
            return Ok(None);
        };
        let field_name = self.field_name(key);
        self.pending = Some((field_name.clone(), value));
        seed.deserialize(StringDeserializer::<Mismatch>::new(field_name)).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Mismatch> {
        let (key, value) = self.pending.take().expect("serde reads a key before its value");
        seed.deserialize(GoValue(value)).map_err(|error| error.within(key))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;
    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, Deserialize, PartialEq)]
    #[serde(rename_all = "PascalCase", default)]
    struct Spec {
        name: String,
        #[serde(rename = "NanoCPUs")]
        nano_cpus: i64,
        labels: BTreeMap<String, String>,
        command: Vec<String>,
        mode: Option<Mode>,
        inner: Option<Box<Spec>>,
    }

    #[derive(Debug, Deserialize, PartialEq)]
    #[serde(rename_all = "kebab-case")]
    enum Mode {
        OnFailure,
    }

    #[test]
    fn keys_have_any_case_and_null_is_empty() {
        let spec: Spec = convert(json!({
            "name": "web", "nanocpus": -5, "LABELS": {"Name": null, "a": "b"}, "Command": null,
            "Unknown": {"x": 1}, "Mode": "", "Inner": {"Mode": "on-failure", "command": ["a", null]},
        }))
        .unwrap();
        let labels =
            [("Name", ""), ("a", "b")].map(|(name, value)| (name.to_owned(), value.to_owned()));
        assert_eq!(
            spec,
            Spec {
                name: "web".to_owned(),
                nano_cpus: -5,
                labels: labels.into(),
                inner: Some(Box::new(Spec {
                    mode: Some(Mode::OnFailure),
                    command: vec!["a".to_owned(), String::new()],
                    ..Spec::default()
                })),
                ..Spec::default()
            }
        );
        assert_eq!(convert::<Spec>(Value::Null).unwrap(), Spec::default());
    }

    #[test]
    fn errors_name_the_field() {
        for (value, expected) in [
            (json!({"Name": 1}), "Name: invalid type: integer `1`"),
            (json!({"inner": {"command": ["a", 2]}}), "Inner.Command.[1]: "),
            (json!({"Labels": ["a"]}), "Labels: invalid type: sequence"),
            (json!({"Mode": "never"}), "Mode: unknown variant `never`"),
            (json!([1]), "invalid type"),
        ] {
            let problem = convert::<Spec>(value).unwrap_err().to_string();
            assert!(problem.contains(expected), "{problem}");
        }
    }
}
