//! The configuration of an image: the defaults of its containers.

use std::collections::BTreeMap;

use oci::Digest;
use oci::manifest::null_as_default;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use types::container_spec::Healthcheck;
use types::{Labels, Platform, Timestamp};

/// Defaults of a container. The JSON keys are those of Docker and OCI.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// `user[:group]`, as names or numbers. Empty for root.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Exposed ports, such as `80/tcp`.
    #[serde(
        deserialize_with = "deserialize_set",
        serialize_with = "serialize_set",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub exposed_ports: Vec<String>,
    /// `NAME=value`.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub env: Vec<String>,
    /// Program and first arguments. `cmd` adds further arguments.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub entrypoint: Vec<String>,
    /// Arguments of the entrypoint, or program and arguments if there is none.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub cmd: Vec<String>,
    /// Paths in the container at which volumes are mounted.
    #[serde(
        deserialize_with = "deserialize_set",
        serialize_with = "serialize_set",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub volumes: Vec<String>,
    /// Working directory. Empty for `/`.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub working_dir: String,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Instructions for images that are built on this one.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub on_build: Vec<String>,
    /// Stop signal. Empty for SIGTERM.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub stop_signal: String,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "without_zeros")]
    pub healthcheck: Option<Healthcheck>,
    /// Program that runs commands in text form, such as those of health checks. Empty for
    /// `/bin/sh -c`.
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub shell: Vec<String>,
}

impl ImageConfig {
    /// The labels of a container: the image's labels, overridden by the container's `own` labels.
    #[must_use]
    pub fn labels_with(&self, own: Labels) -> Labels {
        let mut labels = self.labels.clone();
        labels.extend(own);
        labels
    }
}

/// The configuration document whose digest is the image ID. Only the fields that this store uses.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConfigDocument {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) created: Option<String>,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub(crate) author: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) architecture: String,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub(crate) variant: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) os: String,
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) config: ImageConfig,
    pub(crate) rootfs: RootFs,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "Vec::is_empty")]
    pub(crate) history: Vec<History>,
}

impl ConfigDocument {
    pub(crate) fn platform(&self) -> Platform {
        Platform {
            os: self.os.clone(),
            architecture: self.architecture.clone(),
            variant: self.variant.clone(),
        }
    }

    /// Creation time, or zero if it is missing or invalid: an image is usable without it.
    pub(crate) fn created_at(&self) -> Timestamp {
        parse_time(self.created.as_deref())
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RootFs {
    /// Always `layers`.
    #[serde(rename = "type")]
    pub(crate) kind: String,
    /// Digests of the uncompressed layers, starting with the lowest one.
    #[serde(deserialize_with = "null_as_default")]
    pub(crate) diff_ids: Vec<Digest>,
}

/// A step in the creation of an image, in its configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created: Option<String>,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub created_by: String,
    #[serde(deserialize_with = "null_as_default", skip_serializing_if = "String::is_empty")]
    pub comment: String,
    /// Whether the step only changed the configuration and added no layer. Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub empty_layer: bool,
}

impl History {
    /// Time of the step, or zero if it is missing or invalid.
    pub(crate) fn created_at(&self) -> Timestamp {
        parse_time(self.created.as_deref())
    }
}

fn parse_time(text: Option<&str>) -> Timestamp {
    text.and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Reads the keys of `{"80/tcp": {}}`, Go's encoding of a set.
fn deserialize_set<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<String>, D::Error> {
    let map: BTreeMap<String, serde::de::IgnoredAny> = null_as_default(deserializer)?;
    Ok(map.into_keys().collect())
}

/// Writes a list as Go's encoding of a set.
fn serialize_set<S: Serializer>(keys: &[String], serializer: S) -> Result<S::Ok, S::Error> {
    let empty_object = BTreeMap::<(), ()>::new();
    serializer.collect_map(keys.iter().map(|key| (key, &empty_object)))
}

/// Serializes a health check without the fields that are zero (unset), as Docker does.
fn without_zeros<S: Serializer>(check: impl Serialize, serializer: S) -> Result<S::Ok, S::Error> {
    let mut value = serde_json::to_value(check).map_err(serde::ser::Error::custom)?;
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|_, field| *field != 0);
    }
    value.serialize(serializer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_nulls_are_read_and_its_sets_are_read_and_written() {
        let text = r#"{"architecture":"amd64","os":"linux","created":"2023-11-14T22:13:20Z",
            "config":{"Entrypoint":null,"Cmd":["sh"],"Env":null,"Labels":null,"Volumes":null,
            "ExposedPorts":{"80/tcp":{},"443/tcp":{}},"User":"1000","WorkingDir":"",
            "Healthcheck":{"Test":["CMD","true"],"Interval":5000000000,"Retries":3},
            "ArgsEscaped":true,"OnBuild":null},
            "rootfs":{"type":"layers","diff_ids":[]},"history":null,"docker_version":"20.10"}"#;
        let document: ConfigDocument = serde_json::from_str(text).expect("readable");
        let config = &document.config;
        assert_eq!(config.cmd, ["sh"]);
        assert!(config.entrypoint.is_empty() && config.env.is_empty());
        assert_eq!(config.exposed_ports, ["443/tcp", "80/tcp"]);
        let interval = config.healthcheck.as_ref().map(|check| check.interval);
        assert_eq!(interval, Some(std::time::Duration::from_secs(5)));
        assert_eq!(document.created_at(), Timestamp::from_secs(1_700_000_000));
        let written = serde_json::to_string(config).expect("writable");
        assert!(written.contains(r#""ExposedPorts":{"443/tcp":{},"80/tcp":{}}"#), "{written}");
        assert_eq!(serde_json::from_str::<ImageConfig>(&written).ok().as_ref(), Some(config));
    }

    #[test]
    fn an_unreadable_date_is_no_date() {
        let document =
            ConfigDocument { created: Some("yesterday".to_owned()), ..ConfigDocument::default() };
        assert!(!document.created_at().is_set());
    }
}
