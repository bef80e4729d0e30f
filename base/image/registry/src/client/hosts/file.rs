//! The format of containerd's `hosts.toml`.

use std::collections::BTreeSet;
use std::io::ErrorKind::{NotADirectory, NotFound};
use std::path::Path;
use std::time::Duration;

use http::{HeaderMap, HeaderName, HeaderValue};
use serde::Deserialize;

use crate::Error;

/// A `hosts.toml`. The settings of the registry itself are at the top level.
#[derive(Default)]
pub(super) struct HostsFile {
    /// The URL of the registry, if it differs from its name in image references.
    pub(super) server: Option<String>,
    pub(super) settings: HostSettings,
    /// The `[host."URL"]` sections, usually mirrors, with their URLs and in file order.
    pub(super) hosts: Vec<(String, HostSettings)>,
}

/// The file as TOML has it. `host` stays a table, which keeps the order of its sections.
#[derive(Deserialize)]
struct RawFile {
    server: Option<String>,
    #[serde(flatten)]
    settings: HostSettings,
    #[serde(default)]
    host: toml::Table,
}

/// The settings of one server.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct HostSettings {
    /// The allowed operations, such as `pull` and `resolve`. `None` allows all.
    capabilities: Option<Vec<String>>,
    /// Files with trusted CA certificates.
    pub(super) ca: OneOrMany<String>,
    /// Client certificates: each is a file with certificate and key, or a pair of files.
    pub(super) client: OneOrMany<OneOrMany<String>>,
    pub(super) skip_verify: bool,
    /// Whether the URL is the complete API root, so that `/v2` is not appended.
    pub(super) override_path: bool,
    header: toml::Table,
    dial_timeout: Option<String>,
    /// All remaining keys. They have no effect, and cause a warning.
    #[serde(flatten)]
    unsupported: toml::Table,
}

/// One value, or a list of them.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum OneOrMany<T> {
    One(T),
    Many(Vec<T>),
}

impl<T> Default for OneOrMany<T> {
    fn default() -> Self {
        Self::Many(Vec::new())
    }
}

impl<T> OneOrMany<T> {
    pub(super) fn as_slice(&self) -> &[T] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Many(values) => values,
        }
    }
}

impl HostsFile {
    /// Reads the file, if it exists.
    pub(super) fn read(path: &Path) -> Result<Option<Self>, Error> {
        let invalid = |reason: String| Error::Settings { path: path.to_owned(), reason };
        let text = match std::fs::File::open(path).and_then(types::text_file::read) {
            Ok(text) => text,
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => return Ok(None),
            Err(error) => return Err(invalid(error.to_string())),
        };
        Self::parse(&text).map(Some).map_err(|error| {
            let offset = error.span().map_or(0, |span| span.start);
            let line = text[..offset].lines().count().max(1);
            invalid(format!("line {line}: {}", error.message()))
        })
    }

    pub(super) fn ignored_keys(&self) -> BTreeSet<&str> {
        let hosts = self.hosts.iter().map(|(_, settings)| settings);
        let settings = hosts.chain([&self.settings]);
        let names = settings.flat_map(|settings| settings.unsupported.keys());
        names.map(String::as_str).collect()
    }

    pub(super) fn parse(text: &str) -> Result<Self, toml::de::Error> {
        let file: RawFile = toml::from_str(text)?;
        let hosts = file.host.into_iter().map(|(url, settings)| Ok((url, settings.try_into()?)));
        Ok(Self {
            server: file.server.filter(|server| !server.is_empty()),
            settings: file.settings,
            hosts: hosts.collect::<Result<_, toml::de::Error>>()?,
        })
    }
}

impl HostSettings {
    pub(super) fn allows(&self, capability: &str) -> bool {
        let capabilities = self.capabilities.as_ref();
        capabilities.is_none_or(|list| list.iter().any(|listed| listed == capability))
    }

    /// The configured headers. They are marked as sensitive, because they can contain credentials.
    pub(super) fn headers(&self) -> Result<HeaderMap, String> {
        let mut headers = HeaderMap::new();
        for (name, values) in &self.header {
            let invalid = || format!("invalid header `{name}`");
            let texts: OneOrMany<String> = values.clone().try_into().map_err(|_| invalid())?;
            let header_name: HeaderName = name.parse().map_err(|_| invalid())?;
            for text in texts.as_slice() {
                let mut value: HeaderValue = text.parse().map_err(|_| invalid())?;
                value.set_sensitive(true);
                headers.append(header_name.clone(), value);
            }
        }
        Ok(headers)
    }

    /// The time limit for opening a connection; `None` for the default one.
    pub(super) fn dial_timeout(&self) -> Result<Option<Duration>, String> {
        let Some(text) = self.dial_timeout.as_deref().filter(|text| !text.is_empty()) else {
            return Ok(None);
        };
        let timeout = types::duration::parse(text)
            .map_err(|reason| format!("invalid dial_timeout `{text}`: {reason}"))?;
        // Zero selects the default here, whereas containerd takes it for no limit.
        Ok(Some(timeout).filter(|timeout| !timeout.is_zero()))
    }
}
