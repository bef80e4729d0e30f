//! The paths that images in registries declare with `VOLUME` and `ENV`. Nodes report those of their
//! images, but the risks of a service must be known before its first download.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use oci::manifest::{Document, null_as_default};
use registry::Credentials;
use serde::Deserialize;
use serde::de::IgnoredAny;
use types::ServiceSpec;
use types::image::Reference;
use types::volume_layout::{DataPaths, data_variables};
use volumes::{image_key, image_paths, keys_of_image};

use super::{Resolved, invalid_response};
use crate::ControlApi;

const TIMEOUT: Duration = Duration::from_secs(5);
const IMAGES_MAX: usize = 256;
/// Nodes refuse to run an image with more volumes.
const PATHS_MAX: usize = 100;
const PATH_BYTES_MAX: usize = 512;

/// The paths of the images that this manager has looked up last, by digest.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeclaredVolumes(VecDeque<Arc<(String, DataPaths)>>);

impl DeclaredVolumes {
    pub(crate) fn get(&self, digest: &str) -> Option<&DataPaths> {
        self.0.iter().find(|entry| entry.0 == digest).map(|entry| &entry.1)
    }

    fn insert(&mut self, digest: String, paths: DataPaths) {
        self.0.retain(|entry| entry.0 != digest);
        self.0.push_front(Arc::new((digest, paths)));
        self.0.truncate(IMAGES_MAX);
    }
}

#[derive(Deserialize)]
struct Configuration {
    #[serde(default, deserialize_with = "null_as_default")]
    config: Defaults,
}

#[derive(Default, Deserialize)]
struct Defaults {
    #[serde(rename = "Volumes", default, deserialize_with = "null_as_default")]
    volumes: BTreeMap<String, IgnoredAny>,
    #[serde(rename = "Env", default, deserialize_with = "null_as_default")]
    env: Vec<String>,
}

impl ControlApi {
    /// The paths that the image of a service declares. `None` if its registry has not provided them,
    /// and no node has the image.
    pub(crate) fn volumes_of_image(&self, spec: &ServiceSpec) -> Option<Vec<String>> {
        let key = image_key(&spec.task.container)?;
        if let Some(paths) = self.declared_volumes.lock().get(&key) {
            return Some(paths.mounts.iter().cloned().collect());
        }
        let state = self.store.state();
        let copies = state
            .nodes()
            .flat_map(|node| node.images())
            .filter(|image| keys_of_image(image).any(|other| other == key));
        // A node omits the paths if its description has no room for them.
        copies.map(|image| &image.volumes).max_by_key(|paths| paths.len()).cloned()
    }

    /// Remembers the volumes of an image that its registry has just provided.
    pub(super) async fn note_volumes_of(&self, name: &Reference, resolved: &Resolved) {
        let Some(answer) = resolved.answer.as_deref() else { return };
        if let Some(Ok(paths)) = answer.configuration.as_ref().map(|bytes| parse(name, bytes)) {
            self.declared_volumes.lock().insert(resolved.digest.clone(), paths);
        } else {
            let credentials = answer.credentials.as_ref();
            self.note_declared_volumes(name, &resolved.digest, &answer.document, credentials).await;
        }
    }

    /// Remembers the volumes of the image whose index or manifest is `document`. A failure must not
    /// prevent a deployment: the risks of these volumes then appear when a node has the image.
    #[boxed::future]
    pub async fn note_declared_volumes(
        &self,
        name: &Reference,
        digest: &str,
        document: &Document,
        credentials: Option<&Credentials>,
    ) {
        let Some(client) = &self.registry else { return };
        if self.declared_volumes.lock().get(digest).is_some() {
            return;
        }
        let impatient = client.clone().with_single_attempt();
        match tokio::time::timeout(TIMEOUT, read(&impatient, name, document, credentials)).await {
            Ok(Ok(paths)) => self.declared_volumes.lock().insert(digest.to_owned(), paths),
            Ok(Err(error)) => {
                tracing::warn!(image = %name, %error, "cannot read the image's volumes")
            }
            Err(_) => tracing::warn!(image = %name, "cannot read the image's volumes in time"),
        }
    }
}

async fn read(
    client: &registry::Client,
    name: &Reference,
    document: &Document,
    credentials: Option<&Credentials>,
) -> Result<DataPaths, registry::Error> {
    let config = match document {
        Document::Manifest(manifest) => manifest.config.clone(),
        Document::Index(index) => {
            // The images for all platforms usually come from one Dockerfile.
            let mut images = index.images();
            let Some(image) = images.find(|image| image.platform().os != "windows") else {
                return Ok(DataPaths::default());
            };
            let bytes = client.manifest(name, image, credentials).await?;
            match Document::parse(&bytes, &image.media_type, &name.to_string())? {
                Document::Manifest(manifest) => manifest.config,
                Document::Index(_) => {
                    return Err(invalid_response(name, "the index is nested".to_owned()));
                }
            }
        }
    };
    parse(name, &client.document(name, &config, credentials).await?)
}

fn parse(name: &Reference, configuration: &[u8]) -> Result<DataPaths, registry::Error> {
    let parsed: Configuration = serde_json::from_slice(configuration).map_err(|error| {
        invalid_response(name, format!("the configuration is malformed: {error}"))
    })?;
    let Defaults { volumes, env } = parsed.config;
    let [paths, variables] =
        [Vec::from_iter(volumes.into_keys()), data_variables(&env)].map(|texts| {
            Vec::from_iter(
                texts.into_iter().filter(|text| text.len() <= PATH_BYTES_MAX).take(PATHS_MAX),
            )
        });
    Ok(image_paths(&paths, &variables))
}
