//! Docker's `daemon.json`, and what its settings mean for `swarmd`.

use std::io::{self, Read};

use serde_json::{Map, Value};
use types::text_file;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Settings and the options of `swarmd` that take the same values.
const OPTIONS: [(&str, &str); 13] = [
    ("cgroup-parent", "--cgroup-parent"),
    ("group", "--group"),
    ("insecure-registries", "--insecure-registry"),
    ("ip", "--ip"),
    ("labels", "--engine-label"),
    ("log-driver", "--log-driver"),
    ("log-format", "--log-format"),
    ("log-level", "--log"),
    ("log-opts", "--log-opt"),
    ("metrics-addr", "--metrics-addr"),
    ("node-generic-resources", "--node-generic-resource"),
    ("registry-mirrors", "--registry-mirror"),
    ("selinux-enabled", "--selinux-enabled"),
];

/// Settings whose option of `swarmd` takes other values: the setting, the option, and a hint.
const ADAPTED: [(&str, &str, &str); 5] = [
    ("data-root", "--state-dir", "needs its own directory: images and volumes are not shared"),
    ("debug", "--log", "debug"),
    ("default-network-opts", "--default-network-opt", "bridge=KEY=VALUE"),
    ("hosts", "--docker-socket", "PATH, and --docker-listen IP:PORT with TLS only"),
    ("userns-remap", "--userns-remap", "takes `default` or START:COUNT"),
];

/// Settings that `swarmd` does not need, with the reason.
const UNNECESSARY: [(&str, &str); 5] = [
    ("experimental", "no feature depends on it"),
    ("features", "no feature depends on it"),
    ("live-restore", "containers always keep running without the daemon"),
    ("min-api-version", "all versions from 1.24 on work"),
    ("pidfile", "the service manager tracks the daemon"),
];

const TLS_ADVICE: &str =
    "swarmd --docker-listen uses the CA of the swarm: run `swarmctl client create --docker-certs`";
const POOLS_ADVICE: &str =
    "networks of the swarm use `swarmctl init --default-addr-pool`; give local ones a --subnet";
const PER_SERVICE_ADVICE: &str = "set it for each service or container";

/// Settings whose effect is achieved in another way, with advice. A final `*` marks a prefix.
const DIFFERENT: [(&str, &str); 14] = [
    ("bip", POOLS_ADVICE),
    ("default-address-pools", POOLS_ADVICE),
    ("default-shm-size", PER_SERVICE_ADVICE),
    ("default-ulimits", PER_SERVICE_ADVICE),
    ("dns*", "containers use /etc/resolv.conf of the machine, or --dns of their service"),
    ("exec-opts", "the daemon manages the cgroups of containers itself"),
    ("icc", "set com.docker.network.bridge.enable_icc for each network"),
    ("init", PER_SERVICE_ADVICE),
    ("no-new-privileges", PER_SERVICE_ADVICE),
    ("proxies", "set HTTP_PROXY, HTTPS_PROXY and NO_PROXY for swarmd"),
    ("seccomp-profile", PER_SERVICE_ADVICE),
    ("storage-driver", "layers always use overlayfs"),
    ("swarm-default-advertise-addr", "swarmctl init or join --advertise-addr"),
    ("tls*", TLS_ADVICE),
];

const RUNTIMES_ADVICE: &str =
    "there is one runtime; GPUs are devices of the Container Device Interface";

/// Settings without an equivalent, for which there is advice.
const REFUSED: [(&str, &str); 4] = [
    ("authorization-plugins", "clients have the roles reader and operator"),
    ("default-runtime", RUNTIMES_ADVICE),
    (
        "iptables",
        "the daemon always writes its own tables of nftables, and --no-firewall-integration keeps it \
         out of the others",
    ),
    ("runtimes", RUNTIMES_ADVICE),
];

/// The meaning of a setting for `swarmd`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning {
    /// This option of `swarmd` takes the same values.
    Option(&'static str),
    /// An option of `swarmd` that takes other values, and a hint to show after its name.
    Adapted(&'static str, &'static str),
    /// The setting is not needed, for this reason. Empty if its value is what `swarmd` always does.
    Unnecessary(&'static str),
    /// The effect is achieved in another way, which the text describes.
    Different(&'static str),
    /// The setting has no equivalent. The text is advice for the user.
    Refused(&'static str),
    /// The setting is in none of the tables: it has no equivalent, or is misspelled.
    Unknown,
}

/// Reads the settings. An empty file has none.
pub fn read(file: impl Read) -> io::Result<Map<String, Value>> {
    let mut bytes = vec![];
    // One more byte than the limit reveals a file that is too large.
    let length = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if length as u64 > FILE_BYTES_MAX {
        return Err(io::Error::other(format!("it exceeds {FILE_BYTES_MAX} bytes")));
    }
    match text_file::read(&bytes[..])?.trim_end() {
        "" => Ok(Map::new()),
        text => Ok(serde_json::from_str(text)?),
    }
}

#[must_use]
pub fn meaning(name: &str, value: &Value) -> Meaning {
    // `swarmd` behaves as if these settings were true, so only other values need advice.
    if let ("iptables" | "ip6tables" | "ip-forward" | "ip-masq" | "icc", Value::Bool(true)) =
        (name, value)
    {
        return Meaning::Unnecessary("");
    }
    let is_named = |key: &str| match key.strip_suffix('*') {
        Some(prefix) => name.starts_with(prefix),
        None => key == name,
    };
    known_settings().find(|(key, _)| is_named(key)).map_or(Meaning::Unknown, |(_, meaning)| meaning)
}

/// Suggests a setting for an unknown `name`: the one whose `swarmd` option is `--name`, or else one
/// with a similar spelling.
#[must_use]
pub fn similar(name: &str) -> Option<&'static str> {
    let has_name = |option: &str| option.strip_prefix("--") == Some(name);
    let by_option = known_settings().find(|(_, meaning)| match meaning {
        Meaning::Option(option) | Meaning::Adapted(option, _) => has_name(option),
        _ => false,
    });
    if let Some((known, _)) = by_option {
        return Some(known);
    }
    types::similar::similar(name, known_settings().map(|(known, _)| known.trim_end_matches('*')))
}

fn known_settings() -> impl Iterator<Item = (&'static str, Meaning)> {
    OPTIONS
        .into_iter()
        .map(|(name, option)| (name, Meaning::Option(option)))
        .chain(ADAPTED.map(|(name, option, hint)| (name, Meaning::Adapted(option, hint))))
        .chain(UNNECESSARY.map(|(name, reason)| (name, Meaning::Unnecessary(reason))))
        .chain(DIFFERENT.map(|(name, advice)| (name, Meaning::Different(advice))))
        .chain(REFUSED.map(|(name, advice)| (name, Meaning::Refused(advice))))
}

/// Converts a setting's value to arguments, one for each repetition of its option. `None` is a
/// switch without an argument. The list is empty for null, false and an empty text.
#[must_use]
pub fn values(value: &Value) -> Vec<Option<String>> {
    let pair = |(key, value)| Some(format!("{key}={}", plain(value)));
    match value {
        Value::Null | Value::Bool(false) => vec![],
        Value::String(text) if text.is_empty() => vec![],
        Value::Bool(true) => vec![None],
        Value::Array(values) => values.iter().map(|value| Some(plain(value))).collect(),
        Value::Object(pairs) => pairs.iter().map(pair).collect(),
        value => vec![Some(plain(value))],
    }
}

/// A value without the quotes of JSON.
#[must_use]
pub fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_settings_and_options_lead_to_their_setting() {
        for (name, expected) in [
            ("log-drivr", Some("log-driver")),
            ("insecure-registry", Some("insecure-registries")),
            ("state-dir", Some("data-root")),
            ("max-concurrent-downloads", None),
        ] {
            assert_eq!(similar(name), expected, "{name}");
        }
    }
}
