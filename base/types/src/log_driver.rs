//! Log drivers: the destinations of container output, and their options.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::size;

mod details;
mod syslog;

pub use details::DetailSelector;
pub use syslog::{SyslogAddress, SyslogFormat, SyslogTls};

const DRIVERS: [&str; 5] = ["json-file", "local", "journald", "syslog", "none"];

/// Options of the drivers that write files: the size, the number and the compression of these.
const FILE_OPTIONS: [&str; 3] = ["max-size", "max-file", "compress"];
/// The same options for the cache: the local copy of logs that go to journald or syslog.
const CACHE_OPTIONS: [&str; 3] = ["cache-max-size", "cache-max-file", "cache-compress"];
const CACHE_DISABLED: &str = "cache-disabled";
const COMMON_OPTIONS: [&str; 7] =
    ["mode", "max-buffer-size", "tag", "labels", "labels-regex", "env", "env-regex"];

/// Smallest size of a log file or a buffer.
const SIZE_BYTES_MIN: u64 = 1 << 10;
/// Largest buffer in bytes, because it is memory of the node and not of the container.
const BUFFER_BYTES_MAX: u64 = 1 << 30;
/// Default size of the buffer in bytes, as in Docker.
pub const BUFFER_DEFAULT: u64 = 1 << 20;
/// Maximum number of log files of a container.
const FILES_MAX: u32 = 1000;

/// A log driver with its options, as in Docker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LogDriver {
    pub name: String,
    pub options: BTreeMap<String, String>,
}

impl Default for LogDriver {
    fn default() -> Self {
        Self { name: "json-file".to_owned(), options: BTreeMap::new() }
    }
}

/// A field of a [`LogDriver`] with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct LogDriverError {
    /// Path of the field.
    pub field: String,
    /// A message that names the invalid value and the valid ones.
    pub problem: String,
}

/// The parsed options of a [`LogDriver`].
#[derive(Clone, Debug)]
pub struct LogSettings {
    /// Files on the node, which `service logs` reads; `None` if the node keeps no logs.
    pub files: Option<LogFiles>,
    /// Where logs are sent in addition.
    pub receiver: Option<LogReceiver>,
    /// Size in bytes of the buffer in non-blocking mode; `None` in blocking mode.
    pub buffer_bytes: Option<u64>,
    /// Template for the name of the container in its logs.
    pub tag: Option<String>,
    /// Container labels that are part of the logs.
    pub labels: DetailSelector,
    /// Environment variables that are part of the logs.
    pub env: DetailSelector,
}

/// Limits for log files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogFiles {
    /// Maximum size of a file in bytes.
    pub size_max: u64,
    /// Maximum number of files.
    pub count_max: u32,
    /// Whether files are compressed after they have been rotated.
    pub compress: bool,
}

impl Default for LogFiles {
    /// 10 MiB in total: a tenth of Docker's `local` driver, because a node keeps the logs of all
    /// tasks in its history.
    fn default() -> Self {
        Self { size_max: 2 << 20, count_max: 5, compress: false }
    }
}

/// A service that collects logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogReceiver {
    /// The journal of systemd on the node.
    Journald,
    Syslog {
        address: SyslogAddress,
        /// Number of the facility.
        facility: u8,
        format: SyslogFormat,
    },
}

impl LogDriver {
    /// The driver of a task: the one in its spec, or else the node's. If both have the same name,
    /// the options of the node fill in those that the spec lacks.
    #[must_use]
    pub fn of_task(requested: Option<&Self>, node: &Self) -> Self {
        let Some(requested) = requested else { return node.clone() };
        let mut driver = requested.clone();
        if driver.name == node.name {
            // TLS options are invalid for a syslog server without TLS, so it inherits none.
            let is_tls = syslog::has_tls(&requested.options, &node.options);
            for (key, value) in &node.options {
                if is_tls || !syslog::is_tls_option(key) {
                    driver.options.entry(key.clone()).or_insert_with(|| value.clone());
                }
            }
        }
        driver
    }

    /// Whether nodes keep the logs, so that `service logs` can read them.
    pub fn keeps_logs(&self) -> bool {
        // Invalid options are reported elsewhere.
        self.parse().is_ok_and(|settings| settings.files.is_some())
    }

    pub fn parse(&self) -> Result<LogSettings, LogDriverError> {
        let allowed = self.allowed_options()?;
        if let Some(unknown) = self.options.keys().find(|key| !allowed.contains(&key.as_str())) {
            let problem = match &allowed[..] {
                [] => format!("the log driver {} has no options", self.name),
                allowed => format!(
                    "is not an option of the log driver {}: use {}",
                    self.name,
                    allowed.join(", ")
                ),
            };
            return Err(option_error(unknown, problem));
        }
        let (files, receiver) = match self.name.as_str() {
            "none" => (None, None),
            "journald" => (self.cache()?, Some(LogReceiver::Journald)),
            "syslog" => (self.cache()?, Some(syslog::receiver(&self.options)?)),
            // `allowed_options` has rejected all other names except `json-file` and `local`.
            _ => (Some(self.parse_files(FILE_OPTIONS)?), None),
        };
        Ok(LogSettings {
            files,
            receiver,
            buffer_bytes: self.buffer_bytes()?,
            tag: self.options.get("tag").cloned(),
            labels: DetailSelector::new(&self.options, "labels", "labels-regex")?,
            env: DetailSelector::new(&self.options, "env", "env-regex")?,
        })
    }

    fn allowed_options(&self) -> Result<Vec<&'static str>, LogDriverError> {
        Ok(match self.name.as_str() {
            "json-file" | "local" => [&FILE_OPTIONS[..], &COMMON_OPTIONS].concat(),
            "journald" => [&COMMON_OPTIONS[..], &[CACHE_DISABLED], &CACHE_OPTIONS].concat(),
            "syslog" => [
                &syslog::OPTIONS[..],
                &syslog::TLS_OPTIONS,
                &COMMON_OPTIONS,
                &[CACHE_DISABLED],
                &CACHE_OPTIONS,
            ]
            .concat(),
            "none" => vec![],
            other => {
                return Err(LogDriverError {
                    field: "Name".to_owned(),
                    problem: format!("{other:?} is not a log driver: use {}", DRIVERS.join(", ")),
                });
            }
        })
    }

    fn parse_files(&self, keys: [&str; 3]) -> Result<LogFiles, LogDriverError> {
        let [size_key, count_key, compress_key] = keys;
        let default = LogFiles::default();
        let count_max = match self.options.get(count_key) {
            None => default.count_max,
            Some(text) => {
                let number = text.parse().ok().filter(|number| (1..=FILES_MAX).contains(number));
                let problem = || format!("{text:?} is not a number from 1 to {FILES_MAX}");
                number.ok_or_else(|| option_error(count_key, problem()))?
            }
        };
        let is_compressed = parse_boolean(&self.options, compress_key)?;
        if is_compressed && count_max == 1 {
            let problem =
                format!("only complete files are compressed: set {count_key} to 2 or more");
            return Err(option_error(compress_key, problem));
        }
        Ok(LogFiles {
            size_max: self.parse_size(size_key)?.unwrap_or(default.size_max),
            count_max,
            compress: is_compressed,
        })
    }

    /// The local copy of logs that go elsewhere; `None` if disabled. Its options must be valid.
    fn cache(&self) -> Result<Option<LogFiles>, LogDriverError> {
        let files = self.parse_files(CACHE_OPTIONS)?;
        let is_disabled = parse_boolean(&self.options, CACHE_DISABLED)?;
        Ok(if is_disabled { None } else { Some(files) })
    }

    fn buffer_bytes(&self) -> Result<Option<u64>, LogDriverError> {
        let is_blocking = match self.options.get("mode").map(String::as_str) {
            None | Some("blocking") => true,
            Some("non-blocking") => false,
            Some(other) => {
                let problem = format!("{other:?} is not a mode: use blocking or non-blocking");
                return Err(option_error("mode", problem));
            }
        };
        let key = "max-buffer-size";
        match self.parse_size(key)? {
            Some(size) if size > BUFFER_BYTES_MAX => {
                Err(self.size_error(key, "it must be at most 1g"))
            }
            size if !is_blocking => Ok(Some(size.unwrap_or(BUFFER_DEFAULT))),
            Some(_) => {
                Err(option_error(key, "it requires the option mode=non-blocking".to_owned()))
            }
            None => Ok(None),
        }
    }

    fn parse_size(&self, key: &str) -> Result<Option<u64>, LogDriverError> {
        let Some(text) = self.options.get(key) else { return Ok(None) };
        match size::bytes(text).map_err(|problem| self.size_error(key, &problem))? {
            ..SIZE_BYTES_MIN => Err(self.size_error(key, "it must be at least 1k")),
            size => Ok(Some(size)),
        }
    }

    /// The error for the size in an option that is set.
    fn size_error(&self, key: &str, problem: &str) -> LogDriverError {
        option_error(key, format!("{:?} is not a valid size: {problem}", self.options[key]))
    }
}

fn option_error(key: &str, problem: String) -> LogDriverError {
    LogDriverError { field: format!("Options[{key:?}]"), problem }
}

/// The value of an option that is false by default.
fn parse_boolean(options: &BTreeMap<String, String>, key: &str) -> Result<bool, LogDriverError> {
    match options.get(key).map(String::as_str) {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(other) => Err(option_error(key, format!("{other:?} is not true or false"))),
    }
}

#[cfg(test)]
mod tests;
