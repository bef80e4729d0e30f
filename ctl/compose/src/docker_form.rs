//! A service as the JSON whose digest Docker Compose stores on containers, to detect changes.
//!
//! Order and types of the keys are those of `docker compose config --format json`. If the JSON
//! differs from Docker's, a container is only replaced needlessly. But if it omitted a setting, an
//! outdated container would stay. So a service with a key that the tables lack gets no JSON.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};
use types::container_spec::{Mount, MountKind, plain_path};
use types::local::{LocalSpec, PortRange};
use types::secret::SECRETS_DIR;

use self::Rule::{AlwaysPresent, Custom, KeptIfZero, List, Object, Scalar, SortedMap};
use crate::project::Project;
use crate::service::Service;
use yaml::Node;

/// How a value of the compose files, whose numbers and booleans are texts, becomes Docker's JSON.
/// A conversion returns `None` if the JSON is not known, and `Null` to omit the key.
enum Rule {
    /// Converts a single text.
    Scalar(fn(&str) -> Option<Value>),
    /// Converts a value that has several syntaxes.
    Custom(fn(&Value) -> Option<Value>),
    /// A single text is a list with one item.
    List(&'static Rule),
    /// A map or a list of `NAME[=VALUE]`, which becomes a sorted map.
    SortedMap(&'static Rule),
    /// Known keys in this order, without those that are false, zero or empty.
    Object(&'static [(&'static str, Rule)]),
    /// A key of an object that remains even if it is false, zero or empty.
    KeptIfZero(&'static Rule),
    /// A key that appears even if the files lack it.
    AlwaysPresent(&'static Rule),
}

const TEXT: Rule = Scalar(|text| Some(text.into()));
const TEXTS: Rule = List(&TEXT);
const PAIRS: Rule = SortedMap(&TEXT);
const FLAG: Rule = Scalar(|text| crate::fields::parse_flag(text).ok().map(Value::Bool));
const INTEGER: Rule = Scalar(|text| text.parse::<i64>().ok().map(Value::from));
const FRACTION: Rule = Scalar(convert_fraction);
const TRUE_BY_DEFAULT: Rule = KeptIfZero(&Scalar(only_if_false));
const BYTES: Rule = Scalar(convert_bytes);
const DURATION: Rule = Scalar(convert_duration);
const COMMAND: Rule = AlwaysPresent(&Custom(convert_command));
/// A key that does not change a container, or whose values are part of another key (`env_file`).
const SKIPPED: Rule = Custom(|_| Some(Value::Null));

const SERVICE: Rule = Object(&[
    ("profiles", SKIPPED),
    ("annotations", PAIRS),
    ("attach", KeptIfZero(&FLAG)),
    ("build", SKIPPED),
    ("cap_add", TEXTS),
    ("cap_drop", TEXTS),
    ("cgroup_parent", TEXT),
    ("cgroup", TEXT),
    ("cpu_period", INTEGER),
    ("cpu_quota", INTEGER),
    ("cpus", FRACTION),
    ("cpuset", TEXT),
    ("cpu_shares", INTEGER),
    ("command", COMMAND),
    ("configs", List(&Custom(convert_content))),
    ("container_name", TEXT),
    ("depends_on", SKIPPED),
    ("deploy", DEPLOY),
    ("device_cgroup_rules", TEXTS),
    ("devices", List(&Custom(convert_device))),
    ("dns", TEXTS),
    ("dns_opt", TEXTS),
    ("dns_search", TEXTS),
    ("domainname", TEXT),
    ("entrypoint", COMMAND),
    ("environment", PAIRS),
    ("env_file", SKIPPED),
    ("expose", TEXTS),
    ("external_links", TEXTS),
    ("extra_hosts", TEXTS),
    ("group_add", TEXTS),
    ("hostname", TEXT),
    ("healthcheck", HEALTH_CHECK),
    ("image", TEXT),
    ("init", KeptIfZero(&FLAG)),
    ("ipc", TEXT),
    ("labels", PAIRS),
    ("links", TEXTS),
    ("logging", Object(&[("driver", TEXT), ("options", PAIRS)])),
    ("mem_limit", BYTES),
    ("mem_reservation", BYTES),
    ("memswap_limit", BYTES),
    ("mem_swappiness", BYTES), // Docker Compose stores this percentage in its type for sizes.
    ("mac_address", TEXT),
    ("network_mode", TEXT),
    ("networks", SortedMap(&NETWORK)),
    ("oom_score_adj", INTEGER),
    ("pid", TEXT),
    ("pids_limit", INTEGER),
    ("platform", TEXT),
    ("ports", Custom(convert_ports)),
    ("privileged", FLAG),
    ("pull_policy", SKIPPED),
    ("read_only", FLAG),
    ("restart", TEXT),
    ("runtime", TEXT),
    ("scale", SKIPPED),
    ("secrets", List(&Custom(convert_secret))),
    ("security_opt", TEXTS),
    ("shm_size", BYTES),
    ("stdin_open", FLAG),
    ("stop_grace_period", DURATION),
    ("stop_signal", TEXT),
    ("storage_opt", PAIRS),
    ("sysctls", PAIRS),
    ("tmpfs", TEXTS),
    ("tty", FLAG),
    ("ulimits", SortedMap(&Custom(convert_ulimit))),
    ("user", TEXT),
    ("userns_mode", TEXT),
    ("uts", TEXT),
    ("volumes", List(&VOLUME)),
    ("volumes_from", TEXTS),
    ("working_dir", TEXT),
]);

const DEPLOY: Rule = Object(&[
    ("mode", TEXT),
    ("replicas", SKIPPED),
    ("labels", PAIRS),
    ("resources", AlwaysPresent(&Object(&[("limits", AMOUNTS), ("reservations", AMOUNTS)]))),
    ("restart_policy", RESTART_POLICY),
    ("placement", AlwaysPresent(&Object(&[("constraints", TEXTS)]))),
]);

const AMOUNTS: Rule = Object(&[("cpus", FRACTION), ("memory", BYTES), ("pids", INTEGER)]);

const RESTART_POLICY: Rule = Object(&[
    ("condition", TEXT),
    ("delay", DURATION),
    ("max_attempts", KeptIfZero(&INTEGER)),
    ("window", DURATION),
]);

const HEALTH_CHECK: Rule = Object(&[
    ("test", Custom(convert_health_test)),
    ("timeout", DURATION),
    ("interval", DURATION),
    ("retries", KeptIfZero(&INTEGER)),
    ("start_period", DURATION),
    ("start_interval", DURATION),
    ("disable", FLAG),
]);

const NETWORK: Rule = Object(&[
    ("aliases", TEXTS),
    ("driver_opts", PAIRS),
    ("gw_priority", INTEGER),
    ("ipv4_address", TEXT),
    ("ipv6_address", TEXT),
    ("link_local_ips", TEXTS),
    ("mac_address", TEXT),
    ("priority", INTEGER),
]);

const PORT: Rule = Object(&[
    ("name", TEXT),
    ("mode", TEXT),
    ("host_ip", TEXT),
    ("target", INTEGER),
    ("published", TEXT),
    ("protocol", TEXT),
    ("app_protocol", TEXT),
]);

const VOLUME: Rule = Object(&[
    ("type", TEXT),
    ("source", TEXT),
    ("target", TEXT),
    ("read_only", FLAG),
    ("consistency", TEXT),
    ("bind", BIND),
    ("volume", Object(&[("labels", PAIRS), ("nocopy", FLAG), ("subpath", TEXT)])),
    ("tmpfs", Object(&[("size", BYTES)])),
]);

const BIND: Rule = Object(&[
    ("selinux", TEXT),
    ("propagation", TEXT),
    ("create_host_path", TRUE_BY_DEFAULT),
    ("recursive", TEXT),
]);

/// A secret or config. If it sets an owner or a mode, its service gets no JSON, on purpose: Docker
/// Compose ignores them for a file, so its containers would lack them.
const CONTENT: Rule = Object(&[("source", TEXT), ("target", TEXT)]);
const DEVICE: Rule = Object(&[("source", TEXT), ("target", TEXT), ("permissions", TEXT)]);
const ULIMIT: Rule = Object(&[("soft", INTEGER), ("hard", INTEGER)]);

impl Project {
    /// The JSON of a service; `None` if the tables lack one of its keys. `spec` belongs to one of
    /// its containers, and supplies the IDs of the other containers that the service refers to.
    pub fn docker_form(&self, service: &Service, spec: &LocalSpec) -> Option<String> {
        let mut tree = to_json(self.tree.get("services")?.get(&service.name)?);
        let container = &service.spec.task.container;
        let mut hosts: Vec<_> =
            container.hosts.iter().map(|host| format!("{}={}", host.name, host.address)).collect();
        hosts.sort();
        // Docker hashes these keys in their resolved form, which only the parsed specs have.
        tree["extra_hosts"] = json!(hosts);
        tree["environment"] = json!(container.env);
        tree["volumes_from"] = json!(spec.volumes_from);
        let local = &service.local;
        // For a namespace that is shared with another service, the JSON names its container.
        for (key, owner, mode) in [
            ("network_mode", &local.network_of, spec.network_mode.to_string()),
            ("pid", &local.pid_of, spec.pid_mode.to_string()),
            ("ipc", &local.ipc_of, spec.ipc_mode.to_string()),
        ] {
            if owner.is_some() {
                tree[key] = json!(mode);
            }
        }
        if tree["network_mode"].is_null() && tree["networks"].is_null() {
            tree["networks"] = json!([crate::attachments::DEFAULT_NETWORK]);
        }
        // The mounts start with the items of `volumes`, in the same order.
        let volumes = tree["volumes"].as_array_mut().into_iter().flatten();
        for (volume, mount) in volumes.zip(&container.mounts) {
            if let Some(text) = volume.as_str() {
                *volume = long_volume(text, mount)?;
            }
            // The JSON needs absolute paths of the host, which only the parsed mount has.
            volume["source"] = json!(mount.source);
        }
        let mut text = SERVICE.convert(&tree)?.to_string();
        // Go escapes the characters that have a meaning in HTML and JavaScript.
        for special in ['<', '>', '&', '\u{2028}', '\u{2029}'] {
            text = text.replace(special, &format!("\\u{:04x}", u32::from(special)));
        }
        Some(text)
    }
}

impl Rule {
    fn convert(&self, value: &Value) -> Option<Value> {
        match (self, value) {
            (KeptIfZero(rule) | AlwaysPresent(rule), _) => rule.convert(value),
            (Object(keys), Value::Object(fields)) => convert_object(keys, fields),
            (Object(keys), Value::Null) => convert_object(keys, &Map::new()),
            (_, Value::Null) => Some(Value::Null),
            (Custom(convert), _) => convert(value),
            (Scalar(convert), Value::String(text)) => convert(text),
            (List(rule), Value::Array(items)) => {
                items.iter().map(|item| rule.convert(item)).collect()
            }
            (List(rule), Value::String(_)) => Some(json!([rule.convert(value)?])),
            (SortedMap(rule), _) => convert_map(rule, value),
            (Scalar(_) | List(_) | Object(_), _) => None,
        }
    }

    /// Whether the key of a value is left out, as by `omitempty` in Go, which keeps empty structs.
    fn omits(&self, converted: &Value) -> bool {
        match (self, converted) {
            (AlwaysPresent(_), _) => false,
            (_, Value::Null) => true,
            (KeptIfZero(_) | Object(_), _) => false,
            (_, Value::Bool(is_set)) => !is_set,
            (_, Value::Number(number)) => number.as_i64() == Some(0),
            (_, Value::String(text)) => text.is_empty(),
            (_, Value::Array(items)) => items.is_empty(),
            (_, Value::Object(fields)) => fields.is_empty(),
        }
    }
}

/// Fails for a key that `keys` lacks, unless it is an extension (`x-…`).
fn convert_object(keys: &[(&str, Rule)], fields: &Map<String, Value>) -> Option<Value> {
    let is_known =
        |name: &String| name.starts_with("x-") || keys.iter().any(|(key, _)| key == name);
    if !fields.keys().all(is_known) {
        return None;
    }
    let mut converted = Map::new();
    for (key, rule) in keys {
        let raw = fields.get(*key).unwrap_or(&Value::Null);
        if raw.is_null() && !matches!(rule, AlwaysPresent(_)) {
            continue;
        }
        let value = rule.convert(raw)?;
        if !rule.omits(&value) {
            converted.insert((*key).to_owned(), value);
        }
    }
    Some(Value::Object(converted))
}

/// `value` is either a map or a list of `NAME[=VALUE]`, so only one of them adds entries.
fn convert_map(rule: &Rule, value: &Value) -> Option<Value> {
    let mut sorted = BTreeMap::new();
    sorted.extend(value.as_object().cloned().unwrap_or_default());
    for item in value.as_array().into_iter().flatten() {
        let (name, text) = crate::fields::split_pair(item.as_str()?);
        sorted.insert(name, json!(text));
    }
    for entry in sorted.values_mut().filter(|entry| !entry.is_null()) {
        *entry = rule.convert(entry)?;
    }
    Some(sorted.into_iter().collect())
}

fn to_json(node: &Node) -> Value {
    match &node.value {
        yaml::Value::Null => Value::Null,
        yaml::Value::Text(text) => json!(text),
        yaml::Value::List(items) => items.iter().map(to_json).collect(),
        yaml::Value::Map(map) => {
            map.iter().map(|(key, node)| (key.as_str(), to_json(node))).collect()
        }
    }
}

/// Rounds to the 32 bits of Docker's field, and writes the shortest number with that value.
fn convert_fraction(text: &str) -> Option<Value> {
    let shortest = text.parse::<f32>().ok()?.to_string();
    shortest.parse().ok().map(Value::Number)
}

/// Docker writes a size as a text, and omits 0. The size -1 means unlimited.
fn convert_bytes(text: &str) -> Option<Value> {
    if text == "-1" {
        return Some(json!(text));
    }
    let bytes = types::size::bytes(text).ok()?;
    Some(json!((bytes > 0).then(|| bytes.to_string())))
}

fn convert_duration(text: &str) -> Option<Value> {
    let duration = types::duration::parse(text).ok()?;
    Some(json!(syntax::duration::go_duration(duration)))
}

/// For a key that is true by default: the JSON omits it unless it is false.
fn only_if_false(text: &str) -> Option<Value> {
    let is_set = crate::fields::parse_flag(text).ok()?;
    Some(if is_set { Value::Null } else { Value::Bool(false) })
}

fn convert_command(value: &Value) -> Option<Value> {
    match value.as_str() {
        Some(text) => syntax::words::words(text).ok().map(Value::from),
        None => TEXTS.convert(value),
    }
}

fn convert_health_test(value: &Value) -> Option<Value> {
    match value.as_str() {
        Some(text) => Some(json!(["CMD-SHELL", text])),
        None => TEXTS.convert(value),
    }
}

/// A ulimit is a single number, or a map with `soft` and `hard`.
fn convert_ulimit(value: &Value) -> Option<Value> {
    INTEGER.convert(value).or_else(|| ULIMIT.convert(value))
}

fn convert_content(value: &Value) -> Option<Value> {
    match value.as_str() {
        Some(source) => Some(json!({"source": source})),
        None => CONTENT.convert(value),
    }
}

fn convert_secret(value: &Value) -> Option<Value> {
    let mut secret = convert_content(value)?;
    if secret["target"].is_null() {
        secret["target"] = json!(format!("{SECRETS_DIR}/{}", secret["source"].as_str()?));
    }
    Some(secret)
}

fn convert_device(value: &Value) -> Option<Value> {
    let Some(text) = value.as_str() else { return DEVICE.convert(value) };
    let mut parts = text.split(':');
    let source = parts.next()?;
    let target = parts.next().unwrap_or(source);
    let permissions = parts.next().unwrap_or("rwm");
    Some(json!({"source": source, "target": target, "permissions": permissions}))
}

/// Rewrites the short syntax as the long one, with numbers as texts, and then applies [`PORT`].
fn convert_ports(value: &Value) -> Option<Value> {
    let mut entries = vec![];
    for item in value.as_array()? {
        let Some(text) = item.as_str() else {
            entries.push(item.as_object()?.clone());
            continue;
        };
        let ports = syntax::port::ports(text).ok()?;
        // No JSON is known for `KEY=VALUE` syntax, or for several host ports with one target.
        if text.contains('=') || PortRange::of(&ports).is_some() {
            return None;
        }
        for port in ports {
            let entry = json!({
                "host_ip": port.host_ip,
                "target": port.target_port.to_string(),
                "published": (port.published_port > 0).then(|| port.published_port.to_string()),
                "protocol": port.protocol.to_string(),
            });
            entries.push(entry.as_object()?.clone());
        }
    }
    let with_defaults = |mut entry: Map<String, Value>| {
        entry.entry("mode").or_insert(json!("ingress"));
        entry.entry("protocol").or_insert(json!("tcp"));
        PORT.convert(&Value::Object(entry))
    };
    entries.into_iter().map(with_defaults).collect()
}

/// The long syntax of `[SOURCE:]TARGET[:OPTIONS]`, without the source. Booleans are texts, as in
/// the files, because [`VOLUME`] converts the result.
fn long_volume(text: &str, mount: &Mount) -> Option<Value> {
    let kind = mount.kind.to_string();
    let mut volume = json!({"type": kind, "target": plain_path(&mount.target)});
    // Docker adds the section `bind` or `volume` for a mount with a source, even if it stays empty.
    if !mount.source.is_empty() {
        volume[kind.as_str()] = json!({});
    }
    let options = text.splitn(3, ':').nth(2);
    for option in options.into_iter().flat_map(|list| list.split(',')) {
        match (option, mount.kind) {
            ("ro" | "rw", _) => {}
            ("nocopy", MountKind::Volume) => volume["volume"]["nocopy"] = json!("true"),
            ("z" | "Z", _) => volume["bind"]["selinux"] = json!(option),
            ("rshared" | "shared" | "rslave" | "slave" | "rprivate" | "private", _) => {
                volume["bind"]["propagation"] = json!(option);
            }
            _ => return None,
        }
    }
    volume["read_only"] = json!(mount.read_only.to_string());
    Some(volume)
}
