//! Typed access to the values of merged files. Each access reports a value that does not fit.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use types::Text;
use types::service::labels;
use types::text::Value as Parsed;

use crate::context::Context;
use crate::node::{Map, Node, Value};

const QUOTED_BYTES_MAX: usize = 100;

/// Least similarity at which a known key is proposed for an unknown one.
const SIMILARITY_MIN: f64 = 0.8;

/// A YAML value. `path` has the keys that lead to it, such as `services.web.ports.0`, for messages.
#[derive(Clone)]
pub(crate) struct Item<'a> {
    pub(crate) node: &'a Node,
    pub(crate) path: String,
    pub(crate) context: &'a Context<'a>,
}

impl<'a> Item<'a> {
    pub(crate) fn error(&self, message: impl Display) {
        let problems = &self.context.problems;
        problems.error(&self.node.position, &self.path, message);
    }

    /// Reports an error for a key without effect, unless the user has passed `--ignore` for it.
    pub(crate) fn unsupported(&self, message: impl Display) {
        let problems = &self.context.problems;
        problems.unsupported(&self.node.position, &self.path, message);
    }

    /// Only warns of a key without effect, because Docker accepts it. `--ignore` silences this.
    pub(crate) fn ignored(&self, message: impl Display) {
        if !self.context.problems.is_ignored(&self.path) {
            self.warning(message);
        }
    }

    pub(crate) fn warning(&self, message: impl Display) {
        let problems = &self.context.problems;
        problems.warning(&self.node.position, &self.path, message);
    }

    pub(crate) fn child(&self, name: impl Display, node: &'a Node) -> Item<'a> {
        let separator = if self.path.is_empty() { "" } else { "." };
        Item { node, path: format!("{}{separator}{name}", self.path), context: self.context }
    }

    /// The text, number or boolean as written.
    pub(crate) fn text(&self) -> Option<&'a str> {
        let text = self.node.text();
        if text.is_none() {
            self.error(match self.node.value {
                Value::List(_) => "it must be a text, not a list",
                _ => "it must be a text",
            });
        }
        text
    }

    /// Parses the text, and reports the error of `parse`, which should say what is valid.
    pub(crate) fn parse<T, E: Display>(&self, parse: impl Fn(&str) -> Result<T, E>) -> Option<T> {
        let text = self.text()?;
        self.check(text, parse(text))
    }

    /// Returns the value that was parsed from `text`, or else reports the error of the parser.
    pub(crate) fn check<T, E: Display>(&self, text: &str, result: Result<T, E>) -> Option<T> {
        let report = |error| self.error(format_args!("invalid value {}: {error}", quoted(text)));
        result.map_err(report).ok()
    }

    /// Checks that the text is a valid `T`, for values that a spec stores as text.
    pub(crate) fn valid<T: Parsed<Err: Display>>(&self) -> Option<Text<T>> {
        let text = Text::<T>::from(self.text()?);
        match text.value() {
            Ok(_) => Some(text),
            Err(error) => {
                self.error(error);
                None
            }
        }
    }

    pub(crate) fn flag(&self) -> Option<bool> {
        self.parse(flag)
    }

    pub(crate) fn items(&self) -> Vec<Item<'a>> {
        match &self.node.value {
            Value::List(items) => {
                items.iter().enumerate().map(|(index, node)| self.child(index, node)).collect()
            }
            Value::Null | Value::Text(_) | Value::Map(_) => {
                self.error("it must be a list");
                vec![]
            }
        }
    }

    /// The items of a list. A single text counts as a list with one item.
    pub(crate) fn items_or_text(&self) -> Vec<Item<'a>> {
        if self.node.text().is_some() { vec![self.clone()] } else { self.items() }
    }

    pub(crate) fn entries(&self) -> Vec<(&'a str, Item<'a>)> {
        let Some(map) = self.node.map() else {
            self.error("it must be a map with keys and values");
            return vec![];
        };
        map.iter().map(|(key, node)| (key.as_str(), self.child(key, node))).collect()
    }

    /// Starts to read a map with a fixed set of keys. A null value counts as an empty map.
    pub(crate) fn fields(&self) -> Option<Fields<'a>> {
        let map = match &self.node.value {
            Value::Map(map) => map,
            Value::Null => &self.context.no_keys,
            Value::Text(_) | Value::List(_) => {
                self.error("it must be a map with keys and values");
                return None;
            }
        };
        Some(Fields { item: self.clone(), map, known: vec![] })
    }

    /// Key-value pairs as a map or as a list of `KEY=VALUE`. `None` for keys without a value.
    pub(crate) fn pairs(&self) -> Vec<(String, Option<String>)> {
        if let Value::List(_) = self.node.value {
            let items = self.items();
            let texts = items.iter().filter_map(Item::text);
            return texts.map(split).collect();
        }
        let pairs = self.entries().into_iter().filter_map(|(key, item)| match item.node.value {
            Value::Null => Some((key.to_owned(), None)),
            _ => Some((key.to_owned(), Some(item.text()?.to_owned()))),
        });
        pairs.collect()
    }
}

pub(crate) fn flag(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" => Ok(true),
        "false" | "no" | "off" | "n" => Ok(false),
        _ => Err("it must be true or false"),
    }
}

/// Splits `KEY[=VALUE]`.
pub(crate) fn split(text: &str) -> (String, Option<String>) {
    match text.split_once('=') {
        Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
        None => (text.to_owned(), None),
    }
}

/// Quotes a value for a message, and truncates it if it is long.
fn quoted(text: &str) -> String {
    if text.len() > QUOTED_BYTES_MAX {
        format!("{:?}…", &text[..text.floor_char_boundary(QUOTED_BYTES_MAX)])
    } else {
        format!("{text:?}")
    }
}

/// A map that remembers which keys were accessed. [`Fields::finish`] reports all others as unknown.
pub(crate) struct Fields<'a> {
    pub(crate) item: Item<'a>,
    map: &'a Map,
    known: Vec<&'static str>,
}

impl<'a> Fields<'a> {
    /// Marks a key as known, and returns its value; `None` if it is absent or null.
    pub(crate) fn get(&mut self, key: &'static str) -> Option<Item<'a>> {
        #[cfg(test)]
        crate::tests::reference::record(&self.item.path, key);
        self.known.push(key);
        let node = self.map.get(key)?;
        let item = self.item.child(key, node);
        (!matches!(node.value, Value::Null)).then_some(item)
    }

    /// The value of a key, unless it is empty or disables the feature.
    pub(crate) fn requested(&mut self, key: &'static str) -> Option<Item<'a>> {
        self.get(key).filter(|item| match &item.node.value {
            Value::Null => false,
            Value::Text(text) => !matches!(text.as_str(), "" | "false" | "no" | "default"),
            Value::List(items) => !items.is_empty(),
            Value::Map(map) => !map.is_empty(),
        })
    }

    /// Like [`Self::requested`], but also `None` for `usual` values, which mean the default anyway.
    fn unusual(&mut self, key: &'static str, usual: &[&str]) -> Option<Item<'a>> {
        let item = self.requested(key);
        item.filter(|item| item.node.text().is_none_or(|text| !usual.contains(&text)))
    }

    /// Reports an error with the advice `instead` if the key has a value that is not `usual`.
    pub(crate) fn unsupported(&mut self, key: &'static str, usual: &[&str], instead: &str) {
        if let Some(item) = self.unusual(key, usual) {
            item.unsupported(instead);
        }
    }

    /// Like [`Self::unsupported`], but only warns, because Docker runs files with this key.
    pub(crate) fn ignored(&mut self, key: &'static str, usual: &[&str], instead: &str) {
        if let Some(item) = self.unusual(key, usual) {
            item.ignored(format_args!("it has no effect: {instead}"));
        }
    }

    pub(crate) fn required(&mut self, key: &'static str) -> Option<Item<'a>> {
        let item = self.get(key);
        if item.is_none() {
            self.item.error(format_args!("the key {key:?} is required"));
        }
        item
    }

    /// The text of a key; empty if it is absent or invalid.
    pub(crate) fn text(&mut self, key: &'static str) -> String {
        let item = self.get(key);
        item.and_then(|item| item.text()).unwrap_or_default().to_owned()
    }

    pub(crate) fn parse<T, E: Display>(
        &mut self,
        key: &'static str,
        parse: impl Fn(&str) -> Result<T, E>,
    ) -> Option<T> {
        self.get(key)?.parse(parse)
    }

    pub(crate) fn number<T: FromStr>(&mut self, key: &'static str) -> Option<T> {
        self.parse(key, |text| text.parse().map_err(|_| "it must be a whole number"))
    }

    pub(crate) fn bytes(&mut self, key: &'static str) -> Option<u64> {
        self.parse(key, types::size::bytes)
    }

    pub(crate) fn duration(&mut self, key: &'static str) -> Option<std::time::Duration> {
        self.parse(key, types::duration::parse)
    }

    pub(crate) fn valid<T: Parsed<Err: Display>>(&mut self, key: &'static str) -> Text<T> {
        self.get(key).and_then(|item| item.valid()).unwrap_or_default()
    }

    pub(crate) fn flag(&mut self, key: &'static str) -> Option<bool> {
        self.get(key)?.flag()
    }

    /// One of `choices`, in any case. An exact match wins, because SELinux has both `z` and `Z`.
    pub(crate) fn choice(
        &mut self,
        key: &'static str,
        choices: &[&'static str],
    ) -> Option<&'static str> {
        self.parse(key, |text| {
            let exact = choices.iter().copied().find(|choice| *choice == text);
            let mut others = choices.iter().copied();
            let found = exact.or_else(|| others.find(|other| other.eq_ignore_ascii_case(text)));
            found.ok_or_else(|| format!("use {}", choices.join(", ")))
        })
    }

    pub(crate) fn items(&mut self, key: &'static str) -> Vec<Item<'a>> {
        self.get(key).map_or_else(Vec::new, |item| item.items_or_text())
    }

    pub(crate) fn texts(&mut self, key: &'static str) -> Vec<String> {
        let items = self.items(key);
        let texts = items.iter().filter_map(Item::text);
        texts.map(str::to_owned).collect()
    }

    /// Labels or options. A key without a value has an empty one.
    pub(crate) fn labels(&mut self, key: &'static str) -> BTreeMap<String, String> {
        let pairs = self.get(key).map_or_else(Vec::new, |item| item.pairs()).into_iter();
        pairs.map(|(key, value)| (key, value.unwrap_or_default())).collect()
    }

    /// Reports all keys that were not accessed, except for extensions, which start with `x-`.
    pub(crate) fn finish(self) {
        let unknown = self.map.iter().filter(|(key, _)| !self.known.contains(&key.as_str()));
        for (key, node) in unknown.filter(|(key, _)| !key.starts_with("x-")) {
            let similar = |known: &&&str| strsim::jaro_winkler(known, key) >= SIMILARITY_MIN;
            let by_similarity = |a: &&&str, b: &&&str| {
                strsim::jaro_winkler(a, key).total_cmp(&strsim::jaro_winkler(b, key))
            };
            let closest = self.known.iter().filter(similar).max_by(by_similarity);
            let hint = match (label_for(key), closest) {
                (Some(label), _) => format!(": use the label {label} in deploy.labels"),
                (None, Some(known)) => format!(": did you mean {known:?}?"),
                (None, None) => String::new(),
            };
            let item = self.item.child(key, node);
            item.unsupported(format_args!("unknown key{hint}"));
        }
    }
}

/// The service label that a user probably means by an unknown key: `swarm.route` for `routes`.
fn label_for(key: &str) -> Option<&'static str> {
    let name = format!("swarm.{}", key.replace('_', "-"));
    let is_meant = |label: &&str| *label == name || name.strip_suffix('s') == Some(label);
    labels::ALL.into_iter().find(is_meant)
}
