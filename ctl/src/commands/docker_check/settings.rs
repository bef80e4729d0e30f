//! The equivalents of the settings in Docker's `daemon.json`.

use std::path::Path;

use ctl_client::error::Error;
use serde_json::{Map, Value};
use syntax::daemon_json::{self, Meaning, plain};
use types::LogDriver;

use super::finding::{Finding, Verdict};

pub(super) fn check_file(path: &Path) -> Result<Vec<Finding>, Error> {
    std::fs::File::open(path).and_then(check).map_err(Error::at(path))
}

fn check(file: impl std::io::Read) -> std::io::Result<Vec<Finding>> {
    let settings = daemon_json::read(file)?;
    let findings = settings
        .iter()
        .map(|(name, value)| Finding::new("setting", name, check_setting(name, value, &settings)));
    Ok(findings.collect())
}

fn check_setting(name: &str, value: &Value, settings: &Map<String, Value>) -> (Verdict, String) {
    match daemon_json::meaning(name, value) {
        Meaning::Option("--log-driver" | "--log-opt") => check_logging(name, value, settings),
        Meaning::Option(option) => (Verdict::Same, command(option, value)),
        Meaning::Unnecessary(text) => (Verdict::Same, text.to_owned()),
        Meaning::Different(text) => (Verdict::Different, text.to_owned()),
        Meaning::Adapted(option, text) => (Verdict::Different, format!("swarmd {option} {text}")),
        Meaning::Refused(text) => (Verdict::Refused, text.to_owned()),
        Meaning::Unknown => (Verdict::Refused, "swarmd has no such setting".to_owned()),
    }
}

/// Checks `log-driver` by itself, and `log-opts` against the driver, which defines their names.
fn check_logging(name: &str, value: &Value, settings: &Map<String, Value>) -> (Verdict, String) {
    let is_driver = name == "log-driver";
    let checked_options =
        if is_driver { None } else { settings.get("log-opts").and_then(Value::as_object) };
    let options = checked_options.into_iter().flatten();
    let driver = LogDriver {
        name: settings.get("log-driver").map_or("json-file".to_owned(), plain),
        options: options.map(|(key, value)| (key.clone(), plain(value))).collect(),
    };
    let option = if is_driver { "--log-driver" } else { "--log-opt" };
    match driver.parse() {
        Ok(_) => (Verdict::Same, command(option, value)),
        Err(problem) => (Verdict::Refused, problem.to_string()),
    }
}

/// The `swarmd` command line that sets an option to this value; empty if no flag is needed.
fn command(option: &str, value: &Value) -> String {
    let mut words = vec![];
    // The option is repeated for each argument. A switch has the argument `None`.
    for argument in daemon_json::values(value) {
        words.push(option.to_owned());
        words.extend(argument);
    }
    if words.is_empty() { String::new() } else { format!("swarmd {}", words.join(" ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn docker_settings_have_an_equivalent_or_a_reason() {
        let check = |text: &str| check(text.as_bytes());
        for (setting, verdict, details) in [
            (
                r#""labels": ["a=1", "b=2"]"#,
                Verdict::Same,
                "swarmd --engine-label a=1 --engine-label b=2",
            ),
            (r#""log-opts": {"max-size": "1m"}"#, Verdict::Same, "swarmd --log-opt max-size=1m"),
            (r#""log-opts": {"size": 1}"#, Verdict::Refused, "is not an option"),
            (r#""log-driver": "gelf""#, Verdict::Refused, "is not a log driver"),
            (r#""min-api-version": "1.24""#, Verdict::Same, "1.24"),
            (r#""tlscacert": "ca.pem""#, Verdict::Different, "--docker-certs"),
            (r#""iptables": true"#, Verdict::Same, ""),
            (r#""iptables": false"#, Verdict::Refused, "nftables"),
            (r#""unknown": 1"#, Verdict::Refused, "no such setting"),
        ] {
            // The file has a byte order mark and CRLF line endings, as editors on Windows write it.
            let findings = check(&format!("\u{feff}{{\r\n{setting}}}\r\n")).unwrap();
            let [finding] = &findings[..] else { panic!("{findings:?}") };
            assert!(finding.verdict == verdict && finding.details.contains(details), "{finding:?}");
        }
        assert!(check("\n").unwrap().is_empty());
        assert!(check("[]").is_err() && check("{").is_err());
    }
}
