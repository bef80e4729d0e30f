//! Values of `--build-context` and `--secret`, and the `KEY=VALUE` lists of other flags of `build`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use compose::is_url;
use ctl_client::error::Error;
use proto::builds::Start;
use types::SecretBytes;
use zeroize::Zeroizing;

const IMAGE_PREFIX: &str = "docker-image://";

/// Parses `KEY=VALUE,KEY=VALUE`. Fails for a key that is not one of `keys`.
pub(super) fn parse_fields<'a>(
    text: &'a str,
    keys: &[&str],
) -> Result<BTreeMap<&'a str, &'a str>, String> {
    let fields = text.split(',').map(|field| {
        let known = field.split_once('=').filter(|(key, _)| keys.contains(key));
        known.ok_or_else(|| {
            format!("invalid field {field:?}: use KEY=VALUE with {}", keys.join(", "))
        })
    });
    fields.collect()
}

pub(super) fn required<'a>(fields: &BTreeMap<&str, &'a str>, key: &str) -> Result<&'a str, String> {
    let value = fields.get(key).filter(|value| !value.is_empty());
    value.copied().ok_or_else(|| format!("it needs {key}=…"))
}

/// A value of `--build-context`: a name for a directory, a URL or an image.
#[derive(Clone, Debug)]
pub(crate) struct NamedContext {
    pub(super) name: String,
    value: String,
}

impl FromStr for NamedContext {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once('=') {
            Some((_, value)) if value.starts_with("oci-layout://") => Err(format!(
                "OCI layouts are not supported: load it with `tar c -C DIRECTORY . | swarmctl image \
                 load`, and use {IMAGE_PREFIX}IMAGE"
            )),
            Some((name, value)) if !name.is_empty() && !value.is_empty() => {
                Ok(Self { name: name.to_owned(), value: value.to_owned() })
            }
            Some(_) | None => Err("it must be NAME=PATH".to_owned()),
        }
    }
}

impl NamedContext {
    /// Adds this context to the first message of a build.
    pub(super) fn add_to(&self, start: &mut Start) {
        let name = self.name.clone();
        let value = &self.value;
        match value.strip_prefix(IMAGE_PREFIX) {
            None if is_url(value) => start.context_urls.insert(name, value.clone()),
            // An empty image name marks a directory, whose files the node requests from here.
            None => start.contexts.insert(name, String::new()),
            Some(image) => start.contexts.insert(name, image.to_owned()),
        };
    }

    /// The directory. `None` for a URL, which includes the `docker-image://IMAGE` of an image.
    pub(super) fn directory(&self) -> Option<PathBuf> {
        (!is_url(&self.value)).then(|| PathBuf::from(&self.value))
    }
}

/// A value of `--secret`, or a build secret of a compose file.
#[derive(Clone, Debug)]
pub(crate) struct Secret {
    pub(super) id: String,
    /// If true, the steps that use the secret run again when its value changes.
    pub(super) is_in_cache_key: bool,
    source: SecretSource,
}

#[derive(Clone, Debug)]
enum SecretSource {
    File(PathBuf),
    Variable(String),
    Value(SecretBytes),
}

impl FromStr for Secret {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut id = None;
        let mut source = None;
        let mut is_in_cache_key = false;
        for field in text.split(',') {
            match field.split_once('=') {
                Some(("id", value)) => id = Some(value.to_owned()),
                Some(("src" | "source", value)) => source = Some(SecretSource::File(value.into())),
                Some(("env", value)) => source = Some(SecretSource::Variable(value.to_owned())),
                Some(("cache", value @ ("true" | "false"))) => is_in_cache_key = value == "true",
                // Docker's `type` is redundant, because `src` or `env` selects the source.
                Some(("type", "file" | "env")) => {}
                _ => {
                    return Err(format!("invalid field {field:?}: use id, src, env and cache"));
                }
            }
        }
        let id = id.filter(|id| !id.is_empty()).ok_or("it needs an id")?;
        // As in Docker, without a source the ID names a variable if one is set, or else a file.
        let source = source.unwrap_or_else(|| match std::env::var_os(&id) {
            Some(_) => SecretSource::Variable(id.clone()),
            None => SecretSource::File(PathBuf::from(&id)),
        });
        Ok(Self { id, is_in_cache_key, source })
    }
}

impl Secret {
    pub(super) fn with_value(id: &str, value: SecretBytes) -> Self {
        Self { id: id.to_owned(), is_in_cache_key: false, source: SecretSource::Value(value) }
    }

    pub(super) fn file(&self) -> Option<&Path> {
        match &self.source {
            SecretSource::File(path) => Some(path),
            SecretSource::Variable(_) | SecretSource::Value(_) => None,
        }
    }

    pub(super) fn read(&self) -> Result<Zeroizing<Vec<u8>>, Error> {
        match &self.source {
            SecretSource::File(path) => {
                std::fs::read(path).map(Zeroizing::new).map_err(Error::at(path))
            }
            SecretSource::Value(value) => Ok(Zeroizing::new(value.bytes().to_vec())),
            SecretSource::Variable(name) => {
                let value = std::env::var(name).map_err(|_| {
                    Error::Usage(format!("secret {}: variable {name} is not set", self.id))
                })?;
                Ok(Zeroizing::new(value.into_bytes()))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_need_an_id_and_known_fields() {
        for text in ["id=a,src=/x", "type=file,id=a,source=/x", "id=a,env=X", "id=a"] {
            assert!(text.parse::<Secret>().is_ok_and(|secret| secret.id == "a"), "{text}");
        }
        for text in ["", "src=/x", "id=a,mode=1"] {
            assert!(text.parse::<Secret>().is_err(), "{text}");
        }
    }

    #[test]
    fn contexts_are_directories_images_or_urls() {
        let mut start = Start::default();
        for text in ["dir=src", "image=docker-image://box:1", "url=https://example.com/a.git"] {
            text.parse::<NamedContext>().unwrap().add_to(&mut start);
        }
        assert_eq!(Vec::from_iter(start.contexts.into_values()), ["", "box:1"]);
        assert_eq!(Vec::from_iter(start.context_urls.into_keys()), ["url"]);
        for text in ["a", "=b", "a=oci-layout://b"] {
            assert!(text.parse::<NamedContext>().is_err(), "{text}");
        }
    }
}
