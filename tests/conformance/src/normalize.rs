//! Replaces the values that differ between runs and machines: IDs, times, addresses and paths.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV4};

use serde_json::{Map, Value};

use crate::facts::unique;

/// Fields of which only the type counts, and whether they are empty or zero.
const VARYING: &[&str] = &[
    "Created",
    "HostnamePath",
    "HostsPath",
    "Index",
    "LayersSize",
    "LogPath",
    "PID",
    "Pid",
    "ResolvConfPath",
    "SandboxKey",
    "Size",
    "SizeRootFs",
    "SizeRw",
    "SpaceReclaimed",
    "com.docker.network.driver.overlay.vxlanid_list",
    "execDuration",
];

/// Fields whose text depends on the kernel and the processor.
const HOST_DEPENDENT: &[&str] = &["AppArmorProfile", "Architecture", "MountLabel", "ProcessLabel"];

/// Fields with ports. A port in [`CHOSEN_PORTS`] is the engine's choice, and so varies.
const PORTS: &[&str] = &["HostPort", "PublicPort", "PublishedPort"];
const CHOSEN_PORTS: std::ops::Range<u64> = 30000..61000;

/// Scenarios take their addresses from these ranges. All others are the engine's choice.
const SCENARIO_ADDRESSES: &[&str] =
    &["0.", "127.", "169.254.", "192.0.2.", "198.51.100.", "2001:db8:"];
const SCENARIO_MAC_PREFIX: &str = "02:00:00:";

const SHORT_ID_LENGTH: usize = 12;

#[derive(Default)]
pub(crate) struct Normalizer {
    /// Names of objects by their IDs. `None` for an ID that has appeared, but has no known name.
    names: HashMap<String, Option<String>>,
    /// Texts of this run, such as the working directory, and their placeholders.
    texts: Vec<(String, &'static str)>,
    /// Paths in the engine's state directory are replaced as a whole, because the layouts differ.
    state_dir: String,
    /// Whether an unknown ID has appeared since the last call of [`Self::take_new_id`].
    has_new_id: bool,
}

impl Normalizer {
    pub(crate) fn new(state_dir: String, texts: Vec<(String, &'static str)>) -> Self {
        Self { texts, state_dir, ..Self::default() }
    }

    /// Makes `<name>` the placeholder of an ID, and `<name:12>` that of its short ID. An ID that
    /// already has a name keeps it.
    pub(crate) fn learn(&mut self, id: &str, name: &str) {
        let id = id.trim_start_matches("sha256:");
        if self.names.get(id).is_some_and(Option::is_some) {
            return;
        }
        // The container of a task has the ID of the task at the end of its name.
        let parts = name.trim_start_matches('/').split('.');
        let name: Vec<&str> = parts.filter(|part| !is_id(part)).collect();
        let name = name.join(".");
        if name.is_empty() {
            return;
        }
        if let Some(short) = id.get(..SHORT_ID_LENGTH) {
            self.names.insert(short.to_owned(), Some(format!("{name}:12")));
        }
        self.names.insert(id.to_owned(), Some(name));
    }

    /// Whether an ID has appeared for the first time since the last call.
    pub(crate) fn take_new_id(&mut self) -> bool {
        std::mem::take(&mut self.has_new_id)
    }

    pub(crate) fn document(&mut self, value: &Value) -> Value {
        self.value("", value)
    }

    fn value(&mut self, field: &str, value: &Value) -> Value {
        match value {
            Value::Object(fields) => {
                let mut normalized = Map::new();
                for (key, value) in fields {
                    let name = unique(self.text(key), |name| normalized.contains_key(name));
                    normalized.insert(name, self.value(key, value));
                }
                Value::Object(normalized)
            }
            Value::Array(items) => items.iter().map(|item| self.value(field, item)).collect(),
            Value::Number(number) => match number.as_u64() {
                Some(1..) if VARYING.contains(&field) => "<number>".into(),
                Some(port) if is_chosen_port(field, port) => "<port number>".into(),
                _ => value.clone(),
            },
            Value::String(_) if HOST_DEPENDENT.contains(&field) => "<host>".into(),
            Value::String(text) => Value::String(match text.parse() {
                Ok(port) if is_chosen_port(field, port) => "<port>".to_owned(),
                _ if VARYING.contains(&field) && !text.is_empty() && !is_time(text) => {
                    "<text>".to_owned()
                }
                _ => self.text(text),
            }),
            Value::Null | Value::Bool(_) => value.clone(),
        }
    }

    fn text(&mut self, text: &str) -> String {
        // A shortcut: a text that is too short for an ID and has no digits has nothing to replace.
        if text.len() < SHORT_ID_LENGTH && !text.contains(|letter: char| letter.is_ascii_digit()) {
            return text.to_owned();
        }
        if text.starts_with(&self.state_dir) {
            return "<state>".to_owned();
        }
        let mut text = text.to_owned();
        for (original, placeholder) in &self.texts {
            text = text.replace(original, placeholder);
        }
        let is_in_value = |letter: char| letter.is_ascii_alphanumeric() || ".:+-".contains(letter);
        let text = replace_words(&text, is_in_value, time_or_address);
        replace_words(&text, char::is_alphanumeric, |word| self.id_placeholder(word))
    }

    fn id_placeholder(&mut self, word: &str) -> Option<String> {
        if let Some(Some(name)) = self.names.get(word) {
            return Some(format!("<{name}>"));
        }
        let is_short = word.len() == SHORT_ID_LENGTH && is_hex(word);
        if !is_short && !is_id(word) {
            return None;
        }
        self.has_new_id |= self.names.insert(word.to_owned(), None).is_none();
        Some(if is_short { "<id:12>" } else { "<id>" }.to_owned())
    }
}

fn replace_words(
    text: &str,
    is_in_word: impl Fn(char) -> bool,
    mut replace: impl FnMut(&str) -> Option<String>,
) -> String {
    let mut replaced = String::new();
    for piece in text.split_inclusive(|letter| !is_in_word(letter)) {
        let word = piece.trim_end_matches(|letter| !is_in_word(letter));
        replaced += replace(word).as_deref().unwrap_or(word);
        replaced += &piece[word.len()..];
    }
    replaced
}

fn time_or_address(word: &str) -> Option<String> {
    let is_mac = word.len() == 17 && word.split(':').all(|part| part.len() == 2 && is_hex(part));
    let placeholder = match word.parse::<IpAddr>() {
        // Go's zero time means "never".
        _ if is_time(word) && !word.starts_with("0001") => "<time>",
        _ if is_mac && !word.starts_with(SCENARIO_MAC_PREFIX) => "<mac>",
        _ if SCENARIO_ADDRESSES.iter().any(|start| word.starts_with(start)) => return None,
        Ok(IpAddr::V4(_)) => "<ipv4>",
        Ok(IpAddr::V6(address)) if is_chosen_by_engine(address) => "<ipv6>",
        _ => {
            let port = word.parse::<SocketAddrV4>().ok()?.port();
            return Some(format!("<ipv4>:{port}"));
        }
    };
    Some(placeholder.to_owned())
}

fn is_chosen_by_engine(address: Ipv6Addr) -> bool {
    address.is_unique_local() || address.is_unicast_link_local()
}

fn is_chosen_port(field: &str, port: u64) -> bool {
    PORTS.contains(&field) && CHOSEN_PORTS.contains(&port)
}

/// Whether a word starts like a time of RFC 3339.
fn is_time(word: &str) -> bool {
    const FORM: &[u8] = b"0000-00-00T00:00:00";
    let fits = |(byte, form): (u8, &u8)| byte == *form || (*form == b'0' && byte.is_ascii_digit());
    word.len() > FORM.len() && word.bytes().zip(FORM).all(fits)
}

fn is_hex(word: &str) -> bool {
    word.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Whether a word is the ID of a local object (64 hex digits) or a swarm object (25 in base 36).
fn is_id(word: &str) -> bool {
    let is_base36 = |byte: u8| byte.is_ascii_digit() || byte.is_ascii_lowercase();
    (word.len() == 64 && is_hex(word)) || (word.len() == 25 && word.bytes().all(is_base36))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn values_of_one_run_become_placeholders() {
        let mut normalizer =
            Normalizer::new("/n1/state".into(), vec![("/n1/work".into(), "<dir>")]);
        let known = "a1".repeat(32);
        let unknown = "b2".repeat(32);
        normalizer.learn(&known, "/web");
        for (field, value, expected) in [
            ("Id", json!(known), json!("<web>")),
            ("Hostname", json!(known[..12]), json!("<web:12>")),
            ("Image", json!(format!("sha256:{unknown}")), json!("sha256:<id>")),
            ("At", json!("2026-01-02T03:04:05.6Z"), json!("<time>")),
            ("At", json!("0001-01-01T00:00:00Z"), json!("0001-01-01T00:00:00Z")),
            ("Subnet", json!("172.18.0.0/16"), json!("<ipv4>/16")),
            ("Subnet", json!("192.0.2.0/24"), json!("192.0.2.0/24")),
            ("Addr", json!("172.18.0.2:80"), json!("<ipv4>:80")),
            ("Mac", json!("de:ad:00:00:00:01"), json!("<mac>")),
            ("Bind", json!("/n1/work/a:/a"), json!("<dir>/a:/a")),
            ("Source", json!("/n1/state/volumes/v"), json!("<state>")),
            ("Pid", json!(7), json!("<number>")),
            ("Pid", json!(0), json!(0)),
            ("HostPort", json!("32768"), json!("<port>")),
            ("HostPort", json!("8080"), json!("8080")),
            ("Memory", json!(32768), json!(32768)),
        ] {
            assert_eq!(normalizer.value(field, &value), expected, "{field}");
        }
    }
}
