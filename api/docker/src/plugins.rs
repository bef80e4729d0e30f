//! Calls about the managed plugins of this machine.

use http::{HeaderValue, StatusCode};
use serde_json::json;
use worker_api::plugins::{NewPlugin, Plugin};

use crate::request::Request;
use crate::response::{Answer, empty, ok};
use crate::wire::plugin::FILTER_KEYS;
use crate::{Error, credentials};

pub(crate) async fn list(request: Request) -> Answer {
    let requested_filters = request.query.filters()?;
    let filters = requested_filters.checked(FILTER_KEYS)?; // Refuses unknown keys.
    let mut plugins = request.api.machine.plugins.list();
    plugins.retain(|plugin| plugin.matches(&filters));
    plugins.iter_mut().for_each(|plugin| redact(plugin, &request));
    ok(&plugins)
}

pub(crate) async fn inspect(request: Request) -> Answer {
    let mut plugin = request.api.machine.plugins.get(request.key())?;
    redact(&mut plugin, &request);
    ok(&plugin)
}

/// For the read-only role, removes the settings and replaces any error: both can contain passwords.
fn redact(plugin: &mut Plugin, request: &Request) {
    if request.origin.peer.caller().is_restricted_user() {
        plugin.settings.env.clear();
        plugin.settings.args.clear();
        if !plugin.error.is_empty() {
            plugin.error = "it does not run".to_owned();
        }
    }
}

/// Lists the rights that a plugin in a registry requests.
pub(crate) async fn privileges(request: Request) -> Answer {
    let plugins = &request.api.machine.plugins;
    let remote = request.query.get("remote");
    let credentials = credentials::of(&request.headers);
    ok(&plugins.privileges(remote, credentials.as_ref()).await?)
}

/// Installs the whole plugin before responding, without progress messages, because clients treat
/// status 200 as success even if the stream later has an error.
pub(crate) async fn pull(mut request: Request) -> Answer {
    let new_plugin = NewPlugin {
        granted: request.json_array().await?,
        remote: request.query.get("remote").to_owned(),
        alias: request.query.get("name").to_owned(),
        credentials: credentials::of(&request.headers),
        settings: vec![],
    };
    let installed = request.api.machine.plugins.install(new_plugin).await?;
    let name = HeaderValue::try_from(installed.name).expect("names are visible ASCII");
    let mut response = ok(&json!({"status": format!("Digest: {}", installed.digest)}))?;
    response.headers_mut().insert("docker-plugin-name", name);
    Ok(response)
}

pub(crate) async fn enable(request: Request) -> Answer {
    let timeout_seconds = match request.query.get("timeout") {
        "" => 0, // Zero selects the default.
        text => text
            .parse()
            .map_err(|_| Error::field("timeout", format!("{text:?} is not a number of seconds")))?,
    };
    request.api.machine.plugins.enable(request.key(), timeout_seconds).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn disable(request: Request) -> Answer {
    request.api.machine.plugins.disable(request.key(), request.query.flag("force")).await?;
    Ok(empty(StatusCode::OK))
}

pub(crate) async fn set(mut request: Request) -> Answer {
    let settings = request.json_array().await?;
    request.api.machine.plugins.set(request.key(), settings).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}

pub(crate) async fn remove(request: Request) -> Answer {
    request.api.machine.plugins.remove(request.key(), request.query.flag("force")).await?;
    Ok(empty(StatusCode::OK))
}
