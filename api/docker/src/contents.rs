//! Calls about secrets and configs. A [`Content`] is either one. No response has a secret's data.

use std::sync::Arc;

use control_api::{ControlApi, UpdateContent};
use http::StatusCode;
use seal::Plain;
use serde_json::json;
use types::filter::Filter;
use types::secret::{Content, ContentSpec};
use types::{Config, ConfigId, Secret, SecretId};

use crate::Error;
use crate::filters::is_selected;
use crate::request::Request;
use crate::response::{Answer, empty, json as json_response, ok};
use crate::wire::content::{Object, Spec};

/// Implemented by the ID types of secrets and configs, so that both share the handlers below.
pub(crate) trait ContentKind: Copy + ToString {
    /// The kind of object in error messages.
    const NAME: &'static str;

    fn visible_data(content: &Content<Self>) -> &[u8];

    /// Whether an update with this data leaves the content as it is.
    async fn is_unchanged(
        api: &ControlApi,
        content: &Content<Self>,
        data: Vec<u8>,
    ) -> Result<bool, Error>;

    fn list(api: &ControlApi, filters: &[Filter]) -> Result<Vec<Arc<Content<Self>>>, Error>;

    fn get(api: &ControlApi, key: &str) -> Result<Arc<Content<Self>>, Error>;

    async fn create(
        api: &ControlApi,
        spec: ContentSpec,
        data: Option<Vec<u8>>,
    ) -> Result<Self, Error>;

    async fn update(api: &ControlApi, update: UpdateContent<Self>) -> Result<(), Error>;

    async fn remove(api: &ControlApi, key: &str) -> Result<(), Error>;
}

pub(crate) async fn list<Id: ContentKind>(request: Request) -> Answer {
    let api = request.cluster().await?;
    let mut filters = request.query.filters()?;
    let names = filters.take("names"); // Docker's filter for exact names, which is applied here.
    let objects: Vec<Object> = Id::list(&api, filters.as_slice())?
        .iter()
        .filter(|content| is_selected(&names, |name| content.spec.name == name))
        .map(|content| Object::new(content, Id::visible_data(content)))
        .collect();
    ok(&objects)
}

pub(crate) async fn inspect<Id: ContentKind>(request: Request) -> Answer {
    let content = Id::get(&request.cluster().await?, request.key())?;
    ok(&Object::new(&content, Id::visible_data(&content)))
}

pub(crate) async fn create<Id: ContentKind>(mut request: Request) -> Answer {
    let api = request.cluster().await?;
    let (spec, data) = request.json::<Spec>().await?.into_parts()?;
    let id = Id::create(&api, spec, data).await?.to_string();
    Ok(json_response(StatusCode::CREATED, &json!({"ID": id})))
}

pub(crate) async fn update<Id: ContentKind>(mut request: Request) -> Answer {
    let api = request.cluster().await?;
    let version = request.query.object_version(Id::NAME)?;
    let (spec, data) = request.json::<Spec>().await?.into_parts()?;
    let stored = Id::get(&api, request.key())?;
    // The data cannot change, but clients resend it with each update, so equal data is accepted.
    if let Some(data) = data
        && !Box::pin(Id::is_unchanged(&api, &stored, data)).await?
    {
        let docker_text =
            "rpc error: code = InvalidArgument desc = only updates to Labels are allowed";
        return Err(Error::invalid(docker_text));
    }
    // Without a list of `services`, the update concerns all that use the content.
    let update = UpdateContent { id: stored.id, version, spec, data: None, services: None };
    Box::pin(Id::update(&api, update)).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn remove<Id: ContentKind>(request: Request) -> Answer {
    let api = request.cluster().await?;
    Id::remove(&api, request.key()).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

impl ContentKind for SecretId {
    const NAME: &'static str = "secret";

    fn visible_data(_secret: &Secret) -> &[u8] {
        &[]
    }

    async fn is_unchanged(api: &ControlApi, secret: &Secret, data: Vec<u8>) -> Result<bool, Error> {
        // Clients never receive the data of a secret, so they send it back empty.
        Ok(data.is_empty() || api.secret_has_content(secret.id, &Plain::new(data)).await?)
    }

    fn list(api: &ControlApi, filters: &[Filter]) -> Result<Vec<Arc<Secret>>, Error> {
        Ok(api.list_secrets(filters)?)
    }

    fn get(api: &ControlApi, key: &str) -> Result<Arc<Secret>, Error> {
        Ok(api.get_secret(key)?)
    }

    async fn create(
        api: &ControlApi,
        spec: ContentSpec,
        data: Option<Vec<u8>>,
    ) -> Result<Self, Error> {
        // Missing data counts as empty, unless a driver provides it.
        let plain = data.or_else(|| spec.driver.is_none().then(Vec::new)).map(Plain::new);
        // The control API only accepts sealed data.
        let sealing = plain.map(|plain| api.seal_key().seal(spec.name.as_bytes(), plain));
        let sealed = sealing.transpose().map_err(|error| Error::internal(error.to_string()))?;
        Ok(api.create_secret(spec, sealed).await?.id)
    }

    async fn update(api: &ControlApi, update: UpdateContent<Self>) -> Result<(), Error> {
        api.update_secret(update).await?;
        Ok(())
    }

    async fn remove(api: &ControlApi, key: &str) -> Result<(), Error> {
        Ok(api.remove_secret(key).await.map(drop)?)
    }
}

impl ContentKind for ConfigId {
    const NAME: &'static str = "config";

    /// The newest data, which services receive when they begin to use the config.
    fn visible_data(config: &Config) -> &[u8] {
        config.versions.last().map_or(&[], |version| version.data.bytes())
    }

    async fn is_unchanged(_: &ControlApi, config: &Config, data: Vec<u8>) -> Result<bool, Error> {
        Ok(data == Self::visible_data(config))
    }

    fn list(api: &ControlApi, filters: &[Filter]) -> Result<Vec<Arc<Config>>, Error> {
        // The list omits the data, so each config is read again, which fails if it was removed.
        let with_data = |config: &Arc<Config>| api.get_config(config.id.as_str()).ok();
        Ok(api.list_configs(filters)?.iter().filter_map(with_data).collect())
    }

    fn get(api: &ControlApi, key: &str) -> Result<Arc<Config>, Error> {
        Ok(api.get_config(key)?)
    }

    async fn create(
        api: &ControlApi,
        spec: ContentSpec,
        data: Option<Vec<u8>>,
    ) -> Result<Self, Error> {
        Ok(api.create_config(spec, data.unwrap_or_default()).await?.id)
    }

    async fn update(api: &ControlApi, update: UpdateContent<Self>) -> Result<(), Error> {
        api.update_config(update).await?;
        Ok(())
    }

    async fn remove(api: &ControlApi, key: &str) -> Result<(), Error> {
        Ok(api.remove_config(key).await.map(drop)?)
    }
}
