//! Turns the settings of a file like Docker's `daemon.json` into options of the daemon.
//!
//! [`daemon_json::meaning`] names the option of each setting. This module converts the values, and
//! leaves their validation to the parser of the command line.

use std::fs::File;
use std::io;
use std::path::Path;

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use serde_json::{Map, Value};
use syntax::daemon_json::{self, Meaning};
use types::finding::{Check, Finding};

/// The default settings file. Unlike a file that the user names, it may be missing.
pub const PATH_DEFAULT: &str = "/etc/swarmd/daemon.json";

/// A file that marks a directory as Docker's `data-root`.
const DOCKER_ROOT_MARKER: &str = "engine-id";
const DOCKER_SOCKET_DEFAULT: &str = "/var/run/docker.sock";

/// The ranges of user IDs that each user may map into user namespaces.
const SUBORDINATE_IDS: &str = "/etc/subuid";

/// The settings of a file, translated to command-line options.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ConfigFile {
    /// Options that the command line and the environment do not already set.
    pub options: Vec<String>,
    pub ignored: Vec<Ignored>,
}

/// A setting without an effect.
#[derive(Debug, PartialEq, Eq)]
pub struct Ignored {
    pub key: String,
    pub reason: String,
    /// Whether the setting only requests what happens anyway.
    is_harmless: bool,
}

impl ConfigFile {
    /// Reads the file for a daemon whose `command` has parsed the `given` options.
    pub fn read(path: &Path, command: &Command, given: &ArgMatches) -> io::Result<Self> {
        let settings = match File::open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && path == PATH_DEFAULT => {
                Map::new()
            }
            opened => daemon_json::read(opened?)?,
        };
        let mut file = Self::default();
        for (key, value) in &settings {
            let added = file.add(key, value, command, given);
            added.map_err(|problem| io::Error::other(format!("invalid {key:?}: {problem}")))?;
        }
        // The `log-opts` of the file are meant for its own log driver, so they are dropped if the
        // command line selects another driver.
        let named_driver = settings.get("log-driver").and_then(Value::as_str);
        let file_driver = named_driver.filter(|driver| !driver.is_empty()).unwrap_or("json-file");
        if given_value(command, given, "--log-driver").is_some_and(|driver| driver != file_driver)
            && file.options.iter().any(|option| option.starts_with("--log-opt="))
        {
            file.options.retain(|option| !option.starts_with("--log-opt="));
            file.ignore("log-opts", "--log-driver selects another driver");
        }
        // As in Docker, `debug` wins over `log-level`.
        if settings.get("debug") == Some(&Value::Bool(true))
            && given_value(command, given, "--log").is_none()
        {
            file.options.retain(|option| !option.starts_with("--log="));
            file.options.push("--log=debug".to_owned());
        }
        Ok(file)
    }

    /// The ignored settings of the file at `path` that are problems of the node.
    #[must_use]
    pub fn warnings(&self, path: &Path) -> Vec<Finding> {
        let warning = |Ignored { key, reason, .. }: &Ignored| {
            let problem = format!("{key:?} in {} has no effect: {reason}", path.display());
            Finding::warning(Check::Settings, problem, "correct or remove it, and restart swarmd")
        };
        let problems = self.ignored.iter().filter(|setting| !setting.is_harmless);
        problems.map(warning).collect()
    }

    /// Adds the options for one setting, or records why it is ignored. Fails if it is invalid.
    fn add(
        &mut self,
        key: &str,
        value: &Value,
        command: &Command,
        given: &ArgMatches,
    ) -> Result<(), String> {
        let meaning = daemon_json::meaning(key, value);
        let option = match meaning {
            // This is the setting `debug`, which `read` applies after `log-level`.
            Meaning::Adapted("--log", _) if value.is_boolean() || value.is_null() => return Ok(()),
            Meaning::Adapted("--log", _) => return Err(format!("{value} is not true or false")),
            Meaning::Option(option) | Meaning::Adapted(option, _) => option,
            // An empty reason means that the value is what `swarmd` always does.
            Meaning::Unnecessary("") => return Ok(()),
            Meaning::Unnecessary(reason)
            | Meaning::Different(reason)
            | Meaning::Refused(reason) => {
                if is_restriction(key, value) {
                    return Err(format!(
                        "this restriction would have no effect, so remove it: {reason}"
                    ));
                }
                let is_harmless = matches!(meaning, Meaning::Unnecessary(_));
                self.ignored.push(Ignored { key: key.into(), reason: reason.into(), is_harmless });
                return Ok(());
            }
            Meaning::Unknown => {
                let suggestion = daemon_json::similar(key)
                    .map(|similar| format!(" (did you mean {similar}?)"))
                    .unwrap_or_default();
                self.ignore(key, &format!("swarmd has no such setting{suggestion}"));
                return Ok(());
            }
        };
        // One entry for each repetition of the option; `None` is a switch without a value.
        let values: Vec<Option<String>> = match key {
            "hosts" => {
                self.select_socket(daemon_json::values(value)).into_iter().map(Some).collect()
            }
            "default-network-opts" => {
                self.select_network_options(value).into_iter().map(Some).collect()
            }
            _ => daemon_json::values(value),
        };
        if !values.is_empty() && given_value(command, given, option).is_some() {
            self.ignore(key, &format!("{option} is given"));
            return Ok(());
        }
        let to_argument = |entry: Option<String>| match entry {
            Some(text) => translate(key, text).map(|translated| format!("{option}={translated}")),
            None => Ok(option.to_owned()),
        };
        let arguments = values.into_iter().map(to_argument).collect::<Result<Vec<_>, _>>()?;
        // Parsing these options alone validates them, and ties an error to this setting.
        let line = std::iter::once("swarmd").chain(arguments.iter().map(String::as_str));
        command.clone().try_get_matches_from(line).map_err(|error| {
            let text = error.to_string();
            let first_line = text.lines().next().unwrap_or_default();
            first_line.trim_start_matches("error: ").to_owned()
        })?;
        self.options.extend(arguments);
        Ok(())
    }

    /// Returns the first Unix socket among Docker's `hosts`, and records the others as ignored.
    fn select_socket(&mut self, hosts: Vec<Option<String>>) -> Option<String> {
        let mut socket = None;
        for host in hosts.into_iter().flatten() {
            match host.strip_prefix("unix://") {
                Some("") if socket.is_none() => socket = Some(DOCKER_SOCKET_DEFAULT.to_owned()),
                Some(path) if socket.is_none() => socket = Some(path.to_owned()),
                _ => self.ignore(
                    &format!("hosts: {host}"),
                    "one unix:// socket is possible; use swarmd --docker-listen IP:PORT for TLS",
                ),
            }
        }
        socket
    }

    /// Returns the supported options of `default-network-opts`, and records the others as ignored.
    fn select_network_options(&mut self, drivers: &Value) -> Vec<String> {
        let mut supported = vec![];
        for (driver, options) in drivers.as_object().into_iter().flatten() {
            for option in daemon_json::values(options).into_iter().flatten() {
                let option = format!("{driver}={option}");
                match worker::BridgeDefaults::parse_option(&option) {
                    Ok(_) => supported.push(option),
                    Err(problem) => {
                        self.ignore(&format!("default-network-opts: {option}"), &problem)
                    }
                }
            }
        }
        supported
    }

    fn ignore(&mut self, key: &str, reason: &str) {
        self.ignored.push(Ignored { key: key.into(), reason: reason.into(), is_harmless: false });
    }
}

/// Whether the setting restricts containers or clients, so that ignoring it is a security risk.
fn is_restriction(key: &str, value: &Value) -> bool {
    match key {
        // `false` forbids traffic between containers.
        "icc" => *value == false,
        // Neither profile is stricter than the default.
        "seccomp-profile" if *value == "builtin" || *value == "unconfined" => false,
        "no-new-privileges" | "seccomp-profile" | "authorization-plugins" => {
            !daemon_json::values(value).is_empty()
        }
        _ => false,
    }
}

/// Converts the value of one of Docker's settings to the value of its option.
fn translate(key: &str, value: String) -> Result<String, String> {
    match (key, value.to_ascii_lowercase().as_str()) {
        ("log-level", "fatal" | "panic") => Ok("error".to_owned()),
        ("log-level", "warning") => Ok("warn".to_owned()),
        ("log-level", "trace" | "debug" | "info" | "warn" | "error") => Ok(value),
        ("log-level", _) => Err(format!("{value:?} is not debug, info, warn, error or fatal")),
        ("data-root", _) if !value.starts_with('/') => {
            Err(format!("{value:?} is not an absolute path"))
        }
        ("data-root", _) if Path::new(&value).join(DOCKER_ROOT_MARKER).exists() => Err(format!(
            "{value:?} is Docker's directory: use another one, because images and volumes are not shared"
        )),
        ("userns-remap", _) if value.starts_with(char::is_alphabetic) && value != "default" => {
            // A missing or unreadable file has no range for the user either.
            let ranges = std::fs::read_to_string(SUBORDINATE_IDS).unwrap_or_default();
            range_of_user(&ranges, &value).ok_or_else(|| {
                format!("{SUBORDINATE_IDS} has no range for {value:?}: use default or START:COUNT")
            })
        }
        _ => Ok(value),
    }
}

/// The range `START:COUNT` of `USER[:GROUP]` in `ranges`, the content of `/etc/subuid`. Without an
/// entry, `dockremap` means `default`, because Docker creates that user for `default`.
fn range_of_user(ranges: &str, owner: &str) -> Option<String> {
    let user = owner.split(':').next()?;
    let range = ranges.lines().find_map(|line| line.trim().strip_prefix(user)?.strip_prefix(':'));
    range.or((user == "dockremap").then_some("default")).map(str::to_owned)
}

/// The first value of an option on the command line or in the environment.
fn given_value(command: &Command, given: &ArgMatches, option: &str) -> Option<String> {
    let long_name = option.strip_prefix("--");
    let argument = command.get_arguments().find(|argument| argument.get_long() == long_name)?;
    let id = argument.get_id().as_str();
    if given.value_source(id)? == ValueSource::DefaultValue {
        return None;
    }
    Some(given.get_raw(id)?.next()?.to_string_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_stand_for_their_subordinate_ids() {
        let range = |owner| range_of_user("webmaster:1:2\nweb:165536:65536\n", owner);
        assert_eq!(range("web:users").unwrap(), "165536:65536");
        assert_eq!(range("dockremap").unwrap(), "default");
        assert_eq!(range("alice"), None);
    }
}
