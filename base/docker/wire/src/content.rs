//! Secrets and configs in Docker's API. Both have the same form, and *content* means either.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use types::secret::{Content, ContentSpec, Driver};
use types::{Labels, Meta};

use crate::{Error, is_default};

/// The only supported templating driver: Go templates.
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

/// The settings and data of a secret or config, in requests and answers.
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
        let templating = Driver { name: TEMPLATING_DRIVER.to_owned(), ..Driver::default() };
        Self {
            id: content.id.to_string(),
            meta: content.meta,
            spec: Spec {
                name: spec.name.clone(),
                labels: spec.labels.clone(),
                data: STANDARD.encode(data),
                driver: spec.driver.clone(),
                templating: spec.templated.then_some(templating),
            },
        }
    }
}

impl Spec {
    /// Returns the settings, and the decoded data unless it is empty.
    pub fn into_parts(self) -> Result<(ContentSpec, Option<Vec<u8>>), Error> {
        // Clients send a driver with an empty name for none.
        let has_name = |driver: &Driver| !driver.name.is_empty();
        let templating = self.templating.filter(has_name);
        if let Some(driver) = templating.as_ref().filter(|driver| driver.name != TEMPLATING_DRIVER)
        {
            let problem = format!("{:?} is not supported: use {TEMPLATING_DRIVER}", driver.name);
            return Err(Error::field("Templating.Name", problem));
        }
        let data = STANDARD.decode(&self.data).map_err(|error| {
            Error::invalid(format!("invalid JSON: illegal base64 data: {error}"))
        })?;
        let spec = ContentSpec {
            name: self.name,
            labels: self.labels,
            driver: self.driver.filter(has_name),
            templated: templating.is_some(),
        };
        Ok((spec, (!data.is_empty()).then_some(data)))
    }
}
