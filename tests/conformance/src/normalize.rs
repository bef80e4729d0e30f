//! Replaces the values that differ between runs and machines: IDs, times, addresses and paths.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV4};

use serde_json::{Map, Value};

use crate::facts::unique;

/// Fields whose values vary between runs. Only an empty text or a zero is kept as it is.
const VARYING_FIELDS: &[&str] = &[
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
const HOST_DEPENDENT_FIELDS: &[&str] =
    &["AppArmorProfile", "Architecture", "MountLabel", "ProcessLabel"];

/// Fields with ports. A port in [`CHOSEN_PORTS`] is the engine's choice, and so varies.
const PORT_FIELDS: &[&str] = &["HostPort", "PublicPort", "PublishedPort"];
const CHOSEN_PORTS: std::ops::Range<u64> = 30000..61000;

/// Prefixes of the addresses that tests choose. All others are chosen by dockerd or swarmd.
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
        let name = parts.filter(|part| !is_id(part)).collect::<Vec<_>>().join(".");
        if name.is_empty() {
            return;
        }
        if let Some(short) = id.get(..SHORT_ID_LENGTH) {
            self.names.insert(short.to_owned(), Some(format!("{name}:{SHORT_ID_LENGTH}")));
        }
        self.names.insert(id.to_owned(), Some(name));
    }

    /// Whether a new ID has appeared since the last call. The caller then looks up its name.
    pub(crate) fn take_new_id(&mut self) -> bool {
        std::mem::take(&mut self.has_new_id)
    }

    pub(crate) fn normalize(&mut self, value: &Value) -> Value {
        self.normalize_field("", value)
    }

    fn normalize_field(&mut self, field: &str, value: &Value) -> Value {
        match value {
            Value::Object(fields) => {
                let mut normalized = Map::new();
                for (key, value) in fields {
                    let name =
                        unique(self.normalize_text(key), |name| normalized.contains_key(name));
                    normalized.insert(name, self.normalize_field(key, value));
                }
                Value::Object(normalized)
            }
            Value::Array(items) => {
                items.iter().map(|item| self.normalize_field(field, item)).collect()
            }
            Value::Number(number) => match number.as_u64() {
                Some(1..) if VARYING_FIELDS.contains(&field) => "<number>".into(),
                Some(port) if is_chosen_port(field, port) => "<port number>".into(),
                _ => value.clone(),
            },
            Value::String(_) if HOST_DEPENDENT_FIELDS.contains(&field) => "<host>".into(),
            Value::String(text) if text.parse().is_ok_and(|port| is_chosen_port(field, port)) => {
                "<port>".into()
            }
            Value::String(text)
                if VARYING_FIELDS.contains(&field) && !text.is_empty() && !is_time(text) =>
            {
                "<text>".into()
            }
            Value::String(text) => self.normalize_text(text).into(),
            Value::Null | Value::Bool(_) => value.clone(),
        }
    }

    fn normalize_text(&mut self, text: &str) -> String {
        // A shortcut: a text that is too short for an ID and has no digits has nothing to replace.
        if text.len() < SHORT_ID_LENGTH
            && !text.contains(|character: char| character.is_ascii_digit())
        {
            return text.to_owned();
        }
        if text.starts_with(&self.state_dir) {
            return "<state>".to_owned();
        }
        let mut replaced = text.to_owned();
        for (original, placeholder) in &self.texts {
            replaced = replaced.replace(original, placeholder);
        }
        let is_in_time_or_address =
            |character: char| character.is_ascii_alphanumeric() || ".:+-".contains(character);
        replaced = replace_words(&replaced, is_in_time_or_address, time_or_address);
        replace_words(&replaced, char::is_alphanumeric, |word| self.id_placeholder(word))
    }

    fn id_placeholder(&mut self, word: &str) -> Option<String> {
        if let Some(Some(name)) = self.names.get(word) {
            return Some(format!("<{name}>"));
        }
        let is_short = word.len() == SHORT_ID_LENGTH && is_hex(word);
        if !is_short && !is_id(word) {
            return None;
        }
        let is_new = self.names.insert(word.to_owned(), None).is_none();
        self.has_new_id |= is_new;
        Some(if is_short { "<id:12>" } else { "<id>" }.to_owned())
    }
}

fn replace_words(
    text: &str,
    is_in_word: impl Fn(char) -> bool,
    mut replace: impl FnMut(&str) -> Option<String>,
) -> String {
    let mut replaced = String::new();
    for piece in text.split_inclusive(|character| !is_in_word(character)) {
        let word = piece.trim_end_matches(|character| !is_in_word(character));
        replaced += replace(word).as_deref().unwrap_or(word);
        replaced += &piece[word.len()..];
    }
    replaced
}

fn time_or_address(word: &str) -> Option<String> {
    let is_mac =
        word.split(':').count() == 6 && word.split(':').all(|part| part.len() == 2 && is_hex(part));
    // Go's zero time, in the year 1, means "never".
    if is_time(word) && !word.starts_with("0001") {
        return Some("<time>".to_owned());
    }
    if is_mac && !word.starts_with(SCENARIO_MAC_PREFIX) {
        return Some("<mac>".to_owned());
    }
    if SCENARIO_ADDRESSES.iter().any(|start| word.starts_with(start)) {
        return None;
    }
    match word.parse::<IpAddr>() {
        Ok(IpAddr::V4(_)) => Some("<ipv4>".to_owned()),
        Ok(IpAddr::V6(address)) => is_chosen_by_engine(address).then(|| "<ipv6>".to_owned()),
        Err(_) => Some(format!("<ipv4>:{}", word.parse::<SocketAddrV4>().ok()?.port())),
    }
}

fn is_chosen_by_engine(address: Ipv6Addr) -> bool {
    address.is_unique_local() || address.is_unicast_link_local()
}

fn is_chosen_port(field: &str, port: u64) -> bool {
    PORT_FIELDS.contains(&field) && CHOSEN_PORTS.contains(&port)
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
            assert_eq!(normalizer.normalize_field(field, &value), expected, "{field}");
        }
    }
}
