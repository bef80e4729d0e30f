//! Typed access to the values of merged files. An accessor reports a value of the wrong type as an
//! error, and then returns `None` or an empty value, so that reading continues.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::path::PathBuf;
use std::str::FromStr;

use types::Text;
use types::service::labels;
use types::text::Value as TextValue;
use yaml::{Map, Node, Value};

use crate::context::Context;
use crate::problem::Origin;

pub(crate) const STACK_KEY: &str = "x-swarm";

/// Longer values are truncated in messages.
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
        self.context.problems.error(&self.node.position, &self.path, message);
    }

    /// Reports an error for a key that is not supported, unless the flag `--ignore` names the key.
    pub(crate) fn reject_unsupported(&self, message: impl Display) {
        self.context.problems.reject_key(&self.node.position, &self.path, message);
    }

    /// Like [`Self::reject_unsupported`], but only warns, because Docker runs files with this key.
    pub(crate) fn warn_ineffective(&self, message: impl Display) {
        if !self.context.problems.is_ignored(&self.path) {
            self.warning(message);
        }
    }

    pub(crate) fn warning(&self, message: impl Display) {
        self.context.problems.warning(&self.node.position, &self.path, message);
    }

    pub(crate) fn origin(&self) -> Origin {
        Origin { position: self.node.position.clone(), path: self.path.clone() }
    }

    pub(crate) fn is_map(&self) -> bool {
        self.node.map().is_some()
    }

    /// Makes a path absolute, from the directory of the file that contains this item.
    pub(crate) fn resolve_path(&self, path: &str) -> PathBuf {
        self.context.resolve(&self.node.position.file.directory, path)
    }

    pub(crate) fn child(&self, name: impl Display, node: &'a Node) -> Item<'a> {
        let separator = if self.path.is_empty() { "" } else { "." };
        Item { node, path: format!("{}{separator}{name}", self.path), context: self.context }
    }

    /// The text, number or boolean as written.
    pub(crate) fn text(&self) -> Option<&'a str> {
        let text = self.node.text();
        if text.is_none() {
            let is_list = matches!(self.node.value, Value::List(_));
            self.error(if is_list { "it must be a text, not a list" } else { "it must be a text" });
        }
        text
    }

    /// Parses the text, and reports the error of `parse`, which should say what is valid.
    pub(crate) fn parse<T, E: Display>(&self, parse: impl Fn(&str) -> Result<T, E>) -> Option<T> {
        let text = self.text()?;
        self.ok_or_report(text, parse(text))
    }

    /// Returns the value that was parsed from `text`, or else reports the error of the parser.
    pub(crate) fn ok_or_report<T>(&self, text: &str, result: Result<T, impl Display>) -> Option<T> {
        let report = |error| self.error(format_args!("invalid value {}: {error}", quoted(text)));
        result.map_err(report).ok()
    }

    /// Checks that the text is a valid `T`, for values that a spec stores as text.
    pub(crate) fn valid_text<T: TextValue<Err: Display>>(&self) -> Option<Text<T>> {
        let text = Text::<T>::from(self.text()?);
        if let Err(error) = text.value() {
            self.error(error);
            return None;
        }
        Some(text)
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
            Value::Null => &self.context.empty_map,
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
            return self.items().iter().filter_map(Item::text).map(split_pair).collect();
        }
        let pairs = self.entries().into_iter().filter_map(|(key, item)| match item.node.value {
            Value::Null => Some((key.to_owned(), None)),
            _ => Some((key.to_owned(), Some(item.text()?.to_owned()))),
        });
        pairs.collect()
    }
}

pub(crate) fn parse_ip(text: &str) -> Result<IpAddr, &'static str> {
    text.parse().map_err(|_| "it must be an IP address")
}

pub(crate) fn parse_flag(text: &str) -> Result<bool, &'static str> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" => Ok(true),
        "false" | "no" | "off" | "n" => Ok(false),
        _ => Err("it must be true or false"),
    }
}

/// Splits `KEY[=VALUE]`.
pub(crate) fn split_pair(text: &str) -> (String, Option<String>) {
    match text.split_once('=') {
        Some((key, value)) => (key.to_owned(), Some(value.to_owned())),
        None => (text.to_owned(), None),
    }
}

/// The reverse of [`split_pair`].
pub(crate) fn join_pair(key: String, value: Option<String>) -> String {
    if let Some(value) = value { format!("{key}={value}") } else { key }
}

/// Quotes a value for a message, and truncates it if it is long.
fn quoted(text: &str) -> String {
    if text.len() > QUOTED_BYTES_MAX {
        format!("{:?}…", &text[..text.floor_char_boundary(QUOTED_BYTES_MAX)])
    } else {
        format!("{text:?}")
    }
}

/// A map that remembers which keys were accessed, so that all others can be reported as unknown.
pub(crate) struct Fields<'a> {
    pub(crate) item: Item<'a>,
    map: &'a Map,
    known: Vec<&'static str>,
}

impl<'a> Fields<'a> {
    /// Marks a key as known, and returns its value; `None` if it is absent or null.
    pub(crate) fn get(&mut self, key: &'static str) -> Option<Item<'a>> {
        // A test checks that the reference page has each key that is looked up.
        #[cfg(test)]
        crate::tests::reference::record(&self.item.path, key);
        self.known.push(key);
        let node = self.map.get(key)?;
        let item = self.item.child(key, node);
        (!matches!(node.value, Value::Null)).then_some(item)
    }

    /// The value of a key, unless it is empty or disables the feature.
    pub(crate) fn get_if_enabled(&mut self, key: &'static str) -> Option<Item<'a>> {
        self.get(key).filter(|item| match &item.node.value {
            Value::Null => false,
            Value::Text(text) => !matches!(text.as_str(), "" | "false" | "no" | "default"),
            Value::List(items) => !items.is_empty(),
            Value::Map(map) => !map.is_empty(),
        })
    }

    /// Like [`Self::get_if_enabled`], but also `None` if the flag `--ignore` names the key.
    pub(crate) fn get_unless_ignored(&mut self, key: &'static str) -> Option<Item<'a>> {
        self.get_if_enabled(key).filter(|item| !item.context.problems.is_ignored(&item.path))
    }

    /// Like [`Self::get_if_enabled`], but also `None` for `defaults`, which equal no value.
    fn non_default(&mut self, key: &'static str, defaults: &[&str]) -> Option<Item<'a>> {
        let item = self.get_if_enabled(key);
        item.filter(|item| item.node.text().is_none_or(|text| !defaults.contains(&text)))
    }

    /// Reports an error with `advice` if the key has a value other than `defaults`.
    pub(crate) fn reject_unless(&mut self, key: &'static str, defaults: &[&str], advice: &str) {
        if let Some(item) = self.non_default(key, defaults) {
            item.reject_unsupported(advice);
        }
    }

    pub(crate) fn reject_if_set(&mut self, key: &'static str, advice: &str) {
        self.reject_unless(key, &[], advice);
    }

    /// Like [`Self::reject_unless`], but only warns, because Docker runs files with this key.
    pub(crate) fn warn_unless(&mut self, key: &'static str, defaults: &[&str], advice: &str) {
        if let Some(item) = self.non_default(key, defaults) {
            item.warn_ineffective(format_args!("it has no effect: {advice}"));
        }
    }

    pub(crate) fn warn_if_set(&mut self, key: &'static str, advice: &str) {
        self.warn_unless(key, &[], advice);
    }

    pub(crate) fn required(&mut self, key: &'static str) -> Option<Item<'a>> {
        let item = self.get(key);
        if item.is_none() {
            self.item.error(format_args!("the key {key:?} is required"));
        }
        item
    }

    pub(crate) fn report_if_missing(&mut self, key: &'static str) {
        self.required(key);
    }

    /// The text of a key; empty if it is absent or invalid, which is how specs express "not set".
    pub(crate) fn text(&mut self, key: &'static str) -> String {
        self.optional_text(key).unwrap_or_default()
    }

    /// The text of a key, unless it is absent, invalid or empty.
    pub(crate) fn optional_text(&mut self, key: &'static str) -> Option<String> {
        self.get(key)?.text().filter(|text| !text.is_empty()).map(str::to_owned)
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

    /// Like [`Item::valid_text`]; empty if the key is absent or invalid.
    pub(crate) fn valid_text<T: TextValue<Err: Display>>(&mut self, key: &'static str) -> Text<T> {
        self.get(key).and_then(|item| item.valid_text()).unwrap_or_default()
    }

    pub(crate) fn flag(&mut self, key: &'static str) -> Option<bool> {
        self.parse(key, parse_flag)
    }

    /// One of `choices`, in any case. An exact match wins, because SELinux has both `z` and `Z`.
    pub(crate) fn choice(
        &mut self,
        key: &'static str,
        choices: &[&'static str],
    ) -> Option<&'static str> {
        self.parse(key, |text| {
            let all = || choices.iter().copied();
            let exact = all().find(|choice| *choice == text);
            let found = exact.or_else(|| all().find(|choice| choice.eq_ignore_ascii_case(text)));
            found.ok_or_else(|| format!("use {}", choices.join(", ")))
        })
    }

    pub(crate) fn list(&mut self, key: &'static str) -> Vec<Item<'a>> {
        self.get(key).map_or_else(Vec::new, |item| item.items())
    }

    pub(crate) fn items_or_text(&mut self, key: &'static str) -> Vec<Item<'a>> {
        self.get(key).map_or_else(Vec::new, |item| item.items_or_text())
    }

    pub(crate) fn entries(&mut self, key: &'static str) -> Vec<(&'a str, Item<'a>)> {
        self.get(key).map_or_else(Vec::new, |item| item.entries())
    }

    pub(crate) fn section(&mut self, key: &'static str) -> Option<Fields<'a>> {
        self.get(key)?.fields()
    }

    pub(crate) fn texts(&mut self, key: &'static str) -> Vec<String> {
        self.items_or_text(key).iter().filter_map(Item::text).map(str::to_owned).collect()
    }

    pub(crate) fn pairs(&mut self, key: &'static str) -> Vec<(String, Option<String>)> {
        self.get(key).map_or_else(Vec::new, |item| item.pairs())
    }

    /// Labels or options. A key without a value has an empty one.
    pub(crate) fn labels(&mut self, key: &'static str) -> BTreeMap<String, String> {
        self.pairs(key).into_iter().map(|(name, value)| (name, value.unwrap_or_default())).collect()
    }

    /// Reports all keys that were not accessed, except for extensions, which start with `x-`.
    pub(crate) fn report_unknown_keys(self) {
        let unknown = self.map.iter().filter(|(key, _)| !self.known.contains(&key.as_str()));
        for (key, node) in unknown {
            if key == STACK_KEY && has_stack_settings(node) && !self.item.context.is_local() {
                self.item.child(key, node).error(
                    "it only applies at the top level of the file: move it there, or use the labels \
                     swarm.route and swarm.backup in deploy.labels",
                );
            }
            if key.starts_with("x-") {
                continue;
            }
            let hint = match (label_for(key), closest_key(&self.known, key)) {
                (Some(label), _) => format!(": use the label {label} in deploy.labels"),
                (None, Some(known)) => format!(": did you mean {known:?}?"),
                (None, None) => String::new(),
            };
            self.item.child(key, node).reject_unsupported(format_args!("unknown key{hint}"));
        }
    }
}

/// Whether the value of [`STACK_KEY`] has a setting, or a misspelled one. Files are free to use an extension
/// key for something else, such as an anchor.
pub(crate) fn has_stack_settings(value: &Node) -> bool {
    let is_setting = |key: &String| closest_key(&["route", "backup", "after-copy"], key).is_some();
    value.map().is_some_and(|map| map.iter().any(|(key, _)| is_setting(key)))
}

pub(crate) fn closest_key(known_keys: &[&'static str], key: &str) -> Option<&'static str> {
    let scored = known_keys.iter().map(|known| (*known, strsim::jaro_winkler(known, key)));
    let similar = scored.filter(|(_, similarity)| *similarity >= SIMILARITY_MIN);
    similar.max_by(|(_, left), (_, right)| left.total_cmp(right)).map(|(known, _)| known)
}

/// The service label that a user probably means by an unknown key: `swarm.route` for `routes`.
fn label_for(key: &str) -> Option<&'static str> {
    let name = format!("swarm.{}", key.replace('_', "-"));
    let singular = name.strip_suffix('s');
    labels::ALL
        .into_iter()
        .chain(types::schedule::LABELS)
        .find(|label| *label == name || singular == Some(*label))
}
