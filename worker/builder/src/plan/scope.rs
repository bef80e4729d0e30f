//! The variables of a stage.

use std::collections::BTreeMap;

use crate::platform::{format_platform, shown_variant};
use crate::step::PlanOptions;

/// Build arguments that the programs of `RUN` receive even without an `ARG` instruction.
const PROXIES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "no_proxy", "all_proxy"];

/// The variables of a stage at an instruction.
#[derive(Clone, Debug, Default)]
pub(super) struct Scope {
    /// Values of `ENV` and `ARG`. A later instruction overrides an earlier one.
    values: BTreeMap<String, String>,
    /// Names of all values, in the order of their first appearance.
    order: Vec<String>,
    /// Names that `ARG` has declared, with or without a value.
    declared: Vec<String>,
}

impl Scope {
    pub(super) fn get(&self, name: &str) -> Option<&String> {
        self.values.get(name)
    }

    pub(super) fn set(&mut self, name: &str, value: String) {
        if self.values.insert(name.to_owned(), value).is_none() {
            self.order.push(name.to_owned());
        }
    }

    pub(super) fn declare(&mut self, name: &str, value: Option<String>) {
        if !self.is_declared(name) {
            self.declared.push(name.to_owned());
        }
        if let Some(value) = value {
            self.set(name, value);
        }
    }

    pub(super) fn is_declared(&self, name: &str) -> bool {
        self.declared.iter().any(|declared| declared == name)
    }

    /// Number of values or of declarations, whichever is greater, because one limit bounds both.
    pub(super) fn count(&self) -> usize {
        self.order.len().max(self.declared.len())
    }

    /// Size of all names and values, for the limit on the size of a plan.
    pub(super) fn bytes(&self) -> usize {
        let values = self.values.iter().map(|(name, value)| name.len() + value.len());
        values.chain(self.declared.iter().map(String::len)).sum()
    }

    /// Names of the variables with a value, to suggest one for a misspelled name.
    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.order.iter().map(String::as_str)
    }

    /// The environment of a `RUN` step, as `NAME=VALUE`.
    pub(super) fn env(&self) -> Vec<String> {
        self.order.iter().map(|name| format!("{name}={}", self.values[name])).collect()
    }

    /// `NAME=VALUE` for each `ARG`, as the image history shows it.
    pub(super) fn arguments(&self) -> Vec<String> {
        let shown = |name: &String| self.values.get(name).map_or("", |value| redacted(name, value));
        self.declared.iter().map(|name| format!("{name}={}", shown(name))).collect()
    }

    /// Proxy variables from `args`, in lower and upper case, except those that the stage sets.
    pub(super) fn proxy_env(&self, args: &BTreeMap<String, String>) -> Vec<String> {
        let mut proxies = Vec::new();
        for name in PROXIES {
            let upper = name.to_uppercase();
            let Some(value) = args.get(name).or_else(|| args.get(&upper)) else { continue };
            for spelling in [name, upper.as_str()] {
                if !self.values.contains_key(spelling) {
                    proxies.push(format!("{spelling}={value}"));
                }
            }
        }
        proxies
    }
}

/// Hides the value of a sensitive argument, because every user of the image can read its history.
pub(super) fn redacted<'a>(name: &str, value: &'a str) -> &'a str {
    if dockerfile::is_sensitive(name) && !value.is_empty() { "****" } else { value }
}

/// The user's proxy variables, such as `HTTP_PROXY`, for git, which runs outside of any stage.
pub(crate) fn proxy_env(args: &BTreeMap<String, String>) -> Vec<String> {
    Scope::default().proxy_env(args)
}

/// The predefined arguments, such as `TARGETARCH`. A stage only sees those that it declares.
pub(super) fn predefined(options: &PlanOptions, stage: Option<&str>) -> BTreeMap<String, String> {
    let stage_name = stage.unwrap_or_default().to_owned();
    let mut values = BTreeMap::from([("TARGETSTAGE".to_owned(), stage_name)]);
    for (prefix, platform) in [("TARGET", &options.platform), ("BUILD", &options.own_platform)] {
        let parts = [
            ("PLATFORM", format_platform(platform)),
            ("OS", platform.os.clone()),
            ("ARCH", platform.architecture.clone()),
            ("VARIANT", shown_variant(platform).to_owned()),
        ];
        values.extend(parts.map(|(name, value)| (format!("{prefix}{name}"), value)));
    }
    values
}
