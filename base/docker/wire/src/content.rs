//! Secrets and configs in Docker's API. Both have the same form, and *content* means either.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use types::secret::{Content, ContentSpec, Driver};
use types::{Labels, Meta};

use crate::{Error, is_default};

/// The only supported one: Go templates.
const TEMPLATING_DRIVER: &str = "golang";

/// A secret or a config in an answer.
#[derive(Debug, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Object {
    #[serde(rename = "ID")]
    id: String,
    #[serde(flatten)]
    meta: Meta,
    spec: Spec,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Spec {
    name: String,
    labels: Labels,
    /// In base64. Answers contain it for configs, but never for secrets.
    #[serde(skip_serializing_if = "is_default")]
    data: String,
    #[serde(skip_serializing_if = "is_default")]
    driver: Option<Driver>,
    /// Set if the data is a template.
    #[serde(skip_serializing_if = "is_default")]
    templating: Option<Driver>,
}

impl Object {
    /// Describes the object. `data` is the newest value of a config, and empty for a secret.
    pub fn new<Id: ToString>(content: &Content<Id>, data: &[u8]) -> Self {
        let spec = &content.spec;
        Self {
            id: content.id.to_string(),
            meta: content.meta,
            spec: Spec {
                name: spec.name.clone(),
                labels: spec.labels.clone(),
                data: STANDARD.encode(data),
                driver: spec.driver.clone(),
                templating: spec
                    .templated
                    .then(|| Driver { name: TEMPLATING_DRIVER.to_owned(), ..Driver::default() }),
            },
        }
    }
}

impl Spec {
    /// Returns the settings, and the decoded data unless it is empty.
    pub fn into_parts(self) -> Result<(ContentSpec, Option<Vec<u8>>), Error> {
        let templating = self.templating.unwrap_or_default();
        if !matches!(templating.name.as_str(), "" | TEMPLATING_DRIVER) {
            let problem =
                format!("{:?} is not supported: use {TEMPLATING_DRIVER}", templating.name);
            return Err(Error::field("Templating.Name", problem));
        }
        let data = STANDARD.decode(&self.data).map_err(|error| {
            Error::invalid(format!("invalid JSON: illegal base64 data: {error}"))
        })?;
        let spec = ContentSpec {
            name: self.name,
            labels: self.labels,
            driver: self.driver.filter(|driver| !driver.name.is_empty()),
            templated: !templating.name.is_empty(),
        };
        Ok((spec, (!data.is_empty()).then_some(data)))
    }
}
