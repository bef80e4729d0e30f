//! The equivalents of the settings in Docker's `daemon.json`.

use std::io::Read as _;
use std::path::Path;

use serde_json::{Map, Value};
use types::LogDriver;

use super::finding::{Finding, Verdict};
use crate::error::Error;

const BYTES_MAX: u64 = 1 << 20;

/// Settings and the options of `swarmd` that take the same values.
const OPTIONS: [(&str, &str); 10] = [
    ("cgroup-parent", "--cgroup-parent"),
    ("group", "--group"),
    ("insecure-registries", "--insecure-registry"),
    ("labels", "--engine-label"),
    ("log-format", "--log-format"),
    ("log-level", "--log"),
    ("metrics-addr", "--metrics-addr"),
    ("node-generic-resources", "--node-generic-resource"),
    ("registry-mirrors", "--registry-mirror"),
    ("selinux-enabled", "--selinux-enabled"),
];

/// Settings that need nothing here, with the reason.
const UNNECESSARY: [(&str, &str); 5] = [
    ("experimental", "no feature depends on it"),
    ("features", "no feature depends on it"),
    (
        "live-restore",
        "containers always keep running without the daemon",
    ),
    ("min-api-version", "all versions from 1.24 on work"),
    ("pidfile", "the service manager tracks the daemon"),
];

const TLS: &str =
    "swarmd --docker-listen uses the CA of the swarm: run `swarmctl client create --docker-certs`";
const POOLS: &str =
    "networks of the swarm use `swarmctl init --default-addr-pool`; give local ones a --subnet";
const PER_SERVICE: &str = "set it for each service or container";

/// Settings with another equivalent. A name that ends with `*` is a prefix.
const DIFFERENT: [(&str, &str); 17] = [
    ("bip", POOLS),
    (
        "data-root",
        "swarmd --state-dir needs its own directory: images and volumes are not shared",
    ),
    ("debug", "swarmd --log debug"),
    ("default-address-pools", POOLS),
    ("default-shm-size", PER_SERVICE),
    ("default-ulimits", PER_SERVICE),
    (
        "dns*",
        "containers use /etc/resolv.conf of the machine, or --dns of their service",
    ),
    (
        "exec-opts",
        "the daemon manages the cgroups of containers itself",
    ),
    (
        "hosts",
        "swarmd --docker-socket PATH, and --docker-listen IP:PORT with TLS only",
    ),
    ("init", PER_SERVICE),
    ("no-new-privileges", PER_SERVICE),
    (
        "proxies",
        "set HTTP_PROXY, HTTPS_PROXY and NO_PROXY for swarmd",
    ),
    ("seccomp-profile", PER_SERVICE),
    ("storage-driver", "layers always use overlayfs"),
    (
        "swarm-default-advertise-addr",
        "swarmctl init or join --advertise-addr",
    ),
    ("tls*", TLS),
    (
        "userns-remap",
        "swarmd --userns-remap takes `default` or START:COUNT",
    ),
];

const RUNTIMES: &str = "there is one runtime; GPUs are devices of the Container Device Interface";

/// Settings without an equivalent, for which there is advice.
const REFUSED: [(&str, &str); 4] = [
    (
        "authorization-plugins",
        "clients have the roles reader and operator",
    ),
    ("default-runtime", RUNTIMES),
    (
        "iptables",
        "the daemon always writes its own tables of nftables",
    ),
    ("runtimes", RUNTIMES),
];

pub(super) fn check_file(path: &Path) -> Result<Vec<Finding>, Error> {
    let read = || {
        let mut text = String::new();
        let mut file = std::fs::File::open(path)?.take(BYTES_MAX + 1);
        match file.read_to_string(&mut text)? as u64 > BYTES_MAX {
            true => Err(std::io::Error::other(format!(
                "it exceeds {BYTES_MAX} bytes"
            ))),
            false => Ok(check(&text)?),
        }
    };
    read().map_err(|source| Error::File {
        path: path.to_owned(),
        source,
    })
}

fn check(text: &str) -> serde_json::Result<Vec<Finding>> {
    let settings: Map<String, Value> = match text.trim_start_matches('\u{feff}').trim() {
        "" => Map::new(),
        text => serde_json::from_str(text)?,
    };
    let findings = settings.iter();
    let findings = findings
        .map(|(name, value)| Finding::new("setting", name, setting(name, value, &settings)));
    Ok(findings.collect())
}

fn setting(name: &str, value: &Value, all: &Map<String, Value>) -> (Verdict, String) {
    let find = |table: &[(&str, &'static str)]| {
        let is_named = |key: &str| {
            key.strip_suffix('*')
                .map_or(key == name, |it| name.starts_with(it))
        };
        table.iter().find(|it| is_named(it.0)).map(|it| it.1)
    };
    if let Some(option) = find(&OPTIONS) {
        return (Verdict::Same, command(option, value));
    }
    match (name, value) {
        ("log-driver" | "log-opts", _) => return log(name, value, all),
        ("iptables" | "ip6tables" | "ip-forward" | "ip-masq" | "icc", Value::Bool(true)) => {
            return (Verdict::Same, String::new());
        }
        _ => {}
    }
    let tables = [
        (Verdict::Same, find(&UNNECESSARY)),
        (Verdict::Different, find(&DIFFERENT)),
        (Verdict::Refused, find(&REFUSED)),
    ];
    let found = tables
        .into_iter()
        .find_map(|(verdict, text)| Some((verdict, text?)));
    let (verdict, text) = found.unwrap_or((Verdict::Refused, "swarmd has no such setting"));
    (verdict, text.to_owned())
}

/// The driver and its options are only valid together.
fn log(name: &str, value: &Value, all: &Map<String, Value>) -> (Verdict, String) {
    let is_driver = name == "log-driver";
    let options = all.get("log-opts").and_then(Value::as_object);
    let options = options.filter(|_| !is_driver).into_iter().flatten();
    let driver = LogDriver {
        name: all.get("log-driver").map_or("json-file".to_owned(), plain),
        options: options
            .map(|(key, value)| (key.clone(), plain(value)))
            .collect(),
    };
    let option = if is_driver {
        "--log-driver"
    } else {
        "--log-opt"
    };
    match driver.parse() {
        Ok(_) => (Verdict::Same, command(option, value)),
        Err(problem) => (Verdict::Refused, problem.to_string()),
    }
}

/// The command line with this value of an option; empty for the default.
fn command(option: &str, value: &Value) -> String {
    let values: Vec<String> = match value {
        Value::Null | Value::Bool(false) => vec![],
        Value::Bool(true) => return format!("swarmd {option}"),
        Value::Array(values) => values.iter().map(plain).collect(),
        Value::Object(pairs) => pairs
            .iter()
            .map(|(key, value)| format!("{key}={}", plain(value)))
            .collect(),
        value => vec![plain(value)],
    };
    match values.is_empty() {
        true => String::new(),
        false => format!("swarmd {option} {}", values.join(&format!(" {option} "))),
    }
}

fn plain(value: &Value) -> String {
    value
        .as_str()
        .map_or_else(|| value.to_string(), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_settings_have_an_equivalent_or_a_reason() {
        for (setting, verdict, words) in [
            (
                r#""labels": ["a=1", "b=2"]"#,
                Verdict::Same,
                "swarmd --engine-label a=1 --engine-label b=2",
            ),
            (
                r#""log-opts": {"max-size": "1m"}"#,
                Verdict::Same,
                "swarmd --log-opt max-size=1m",
            ),
            (
                r#""log-opts": {"size": 1}"#,
                Verdict::Refused,
                "is not an option",
            ),
            (
                r#""log-driver": "gelf""#,
                Verdict::Refused,
                "is not a log driver",
            ),
            (r#""min-api-version": "1.24""#, Verdict::Same, "1.24"),
            (
                r#""tlscacert": "ca.pem""#,
                Verdict::Different,
                "--docker-certs",
            ),
            (r#""iptables": true"#, Verdict::Same, ""),
            (r#""iptables": false"#, Verdict::Refused, "nftables"),
            (r#""unknown": 1"#, Verdict::Refused, "no such setting"),
        ] {
            let findings = check(&format!("\u{feff}{{\r\n{setting}}}\r\n")).unwrap();
            let [finding] = &findings[..] else {
                panic!("{findings:?}");
            };
            assert!(
                finding.verdict == verdict && finding.details.contains(words),
                "{finding:?}"
            );
        }
        assert!(check("\n").unwrap().is_empty());
        assert!(check("[]").is_err() && check("{").is_err());
    }
}
